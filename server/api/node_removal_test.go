package api

import (
	"bytes"
	"context"
	"testing"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const nodeA, nodeB, nodeC = "n-00000000000a", "n-00000000000b", "n-00000000000c"

// newClusterWithArtifactCopies returns a fake cluster with three nodes, of which a and b store the
// artifact weights@1.
func newClusterWithArtifactCopies(t *testing.T) (*fakeCluster, pb.ClusterServiceClient) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	for _, id := range []string{nodeA, nodeB, nodeC} {
		r.registerNode(id, id[len(id)-1:], "127.0.0.1:1", 8)
	}
	r.storeWeights(nodeA)
	r.storeWeights(nodeB)
	return r, api
}

func (r *fakeCluster) storeWeights(node string) {
	r.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: node, User: "jane",
		Version: &pb.ArtifactVersion{Artifact: "weights", ManifestSha256: bytes.Repeat([]byte{7}, 32), ContentName: "w", SizeBytes: 5, Files: 1}}}})
}

func (r *fakeCluster) disconnectNode(node string) {
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: node, State: pb.NodeState_NODE_STATE_SILENT}}})
}

func checkContentSummary(t *testing.T, what string, got *pb.ContentSummary, want string) {
	t.Helper()
	text := ""
	if got != nil {
		text = humanize.Content(got)
	}
	if text != want {
		t.Errorf("%s: the content summary is %q, want %q", what, text, want)
	}
}

const weightsSummary = "1 artifact version (5 bytes): artifact weights@1"

func TestNodeDrainReportsDataThatMustBeCopiedOffNode(t *testing.T) {
	r, api := newClusterWithArtifactCopies(t)
	for _, c := range []struct{ node, want string }{{"a", ""}, {"b", weightsSummary}} {
		resp, err := api.DrainNode(testContext(t), &pb.DrainNodeRequest{NodeId: c.node})
		if err != nil {
			t.Fatal(err)
		}
		checkContentSummary(t, "drain of "+c.node, resp.ToCopy, c.want)
	}
	for _, want := range []string{weightsSummary, ""} {
		nodes, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{Node: "a"})
		if err != nil {
			t.Fatal(err)
		}
		checkContentSummary(t, "node a", nodes.Nodes[0].ToCopy, want)
		r.storeWeights(nodeC)
	}
}

func TestRemovingNodeWithLastCopyOfDataRequiresForce(t *testing.T) {
	r, api := newClusterWithArtifactCopies(t)
	ctx := testContext(t)
	health := func() *pb.ContentHealth {
		status, err := api.GetStatus(ctx, &pb.GetStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return status.Content
	}
	checkContentSummary(t, "under-replicated with two copies", health().UnderReplicated, "")
	r.disconnectNode(nodeA)
	checkContentSummary(t, "under-replicated", health().UnderReplicated, weightsSummary)
	if _, err := api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: "a"}); err != nil {
		t.Fatal(err)
	}

	job := r.submitJob("train", 1)
	r.placeJob(job, nodeB)
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: nodeB, Checkpoint: &pb.Checkpoint{
		JobId: job, Epoch: 1, Step: 10, Name: "s", SizeBytes: 50, Files: 1, SavedMs: 100, ManifestSha256: bytes.Repeat([]byte{1}, 32)}}}})
	both := "1 artifact version and 1 checkpoint (55 bytes): artifact weights@1, checkpoint " + job + "@10 rank 0"
	_, err := api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: "b", Revoke: true})
	want := "the node's certificate was revoked, but node b was not removed, because no other ready node has a copy of " + both +
		" (hint: start the agent of a node that has a copy, and wait until llmos status shows no under-replicated data; or accept the loss with llmos nodes rm b --force)"
	if err = fault.Crossed(err, false); err == nil || err.Error() != want {
		t.Errorf("RemoveNode() returned %v, want %q", err, want)
	}
	if st := r.f.State(); access.CheckNodeRevoked(st.AccessPolicy(), nodeB, nil) == nil || st.Node(nodeB).GetState() != pb.NodeState_NODE_STATE_SILENT {
		t.Errorf("node b after revocation is %v, want it revoked and in state SILENT", st.Node(nodeB))
	}
	checkContentSummary(t, "unavailable", health().Unavailable, both)
	_, err = api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: "b"})
	checkErrorKind(t, "removal without force", err, pb.ErrorKind_ERROR_KIND_CONFLICT)

	resp, err := api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: "b", Force: true})
	if err != nil {
		t.Fatal(err)
	}
	checkContentSummary(t, "forced removal", resp.LastCopies, both)
	checkContentSummary(t, "lost", health().Lost, weightsSummary)
	if got := health().CheckpointsLost; got != 1 {
		t.Errorf("cluster health reports CheckpointsLost = %d, want 1", got)
	}
}

// The other copy is lost after the server's check and before the removal is applied.
func TestNodeRemovalFailsIfOtherDataCopyIsLostMeanwhile(t *testing.T) {
	r, api := newClusterWithArtifactCopies(t)
	r.disconnectNode(nodeA)
	r.overridePropose(func(_ context.Context, apply func() []*pb.Result) ([]*pb.Result, error) {
		r.applyCommands(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{NodeId: nodeB, Artifact: "weights", Version: 1,
			ManifestSha256: bytes.Repeat([]byte{7}, 32), Lost: true}}})
		return apply(), nil
	})
	_, err := api.RemoveNode(testContext(t), &pb.RemoveNodeRequest{NodeId: "a"})
	checkErrorKind(t, "removal", err, pb.ErrorKind_ERROR_KIND_CONFLICT)
	if r.f.State().Node(nodeA) == nil {
		t.Error("RemoveNode() removed the node with the last copy of an artifact, want the node kept")
	}
}

func TestReusedNodeNameNeverSelectsWrongNode(t *testing.T) {
	r, api := newClusterWithArtifactCopies(t)
	ctx := testContext(t)
	const reinstalled = "n-000000000000"
	r.disconnectNode(nodeA)
	r.registerNode(reinstalled, "a", "127.0.0.1:9", 1)
	if _, err := api.DrainNode(ctx, &pb.DrainNodeRequest{NodeId: "a"}); err != nil || r.f.State().Node(reinstalled).Drain == nil {
		t.Errorf("DrainNode(a) returned %v, want it to drain the ready node of that name", err)
	}
	_, err := api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: "a", Force: true})
	if want := "2 nodes have the name a: n-000000000000 (ready, at 127.0.0.1:9), " + nodeA + " (silent, at 127.0.0.1:1)"; fault.From(err).Fault.Message != want {
		t.Errorf("the error for an ambiguous node name is %v, want %q", err, want)
	}
	if _, err := api.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: nodeA}); err != nil {
		t.Error(err)
	}
}
