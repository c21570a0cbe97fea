package api

import (
	"crypto/sha256"
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestNodeAndClusterEventsAreReturnedOnRequest(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-000000000001", "a", "127.0.0.1:1", 8)
	r.registerNode("n-000000000002", "b", "127.0.0.1:2", 2)
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-000000000001", State: pb.NodeState_NODE_STATE_SILENT}}})

	kinds := func(events []*pb.Event) (out []string) {
		for _, e := range events {
			out = append(out, e.Kind)
		}
		return out
	}
	for _, name := range []string{"a", "n-000000000001"} {
		resp, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{Node: name})
		if err != nil || len(resp.Nodes) != 1 {
			t.Fatalf("ListNodes(%s) = %v, %v; want 1 node", name, resp, err)
		}
		if got := kinds(resp.Nodes[0].Events); !slices.Equal(got, []string{"node.registered", "node.silent"}) {
			t.Errorf("ListNodes(%s) returned the events %q, want node.registered and node.silent", name, got)
		}
	}
	all, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{})
	if err != nil || len(all.Nodes) != 2 || len(all.Nodes[0].Events) != 0 {
		t.Errorf("ListNodes() = %v, %v; want 2 nodes without events", all, err)
	}
	_, err = api.ListNodes(testContext(t), &pb.ListNodesRequest{Node: "c"})
	const want = `there is no node "c" (hint: to list the nodes, run: llmos nodes)`
	if err == nil || fault.From(err).Error() != want {
		t.Errorf("ListNodes() for an unknown node returned %v, want %q", err, want)
	}
	for ask, want := range map[bool][]string{false: nil, true: {"cluster.created"}} {
		status, err := api.GetStatus(testContext(t), &pb.GetStatusRequest{Events: ask})
		if err != nil || !slices.Equal(kinds(status.Events), want) {
			t.Errorf("GetStatus(Events: %t) returned the events %q, %v; want %q", ask, kinds(status.GetEvents()), err, want)
		}
	}
}

// TestListNodesAndListArtifactsPaginate requests each list in full and page by page.
func TestListNodesAndListArtifactsPaginate(t *testing.T) {
	r := newFakeCluster(t)
	r.createQueuesUsersAndJobs()
	r.registerNode("n-2", "gpu-2", "127.0.0.1:2", 0)
	r.registerNode("n-3", "gpu-3", "127.0.0.1:3", 0)
	for _, name := range []string{"a", "b"} {
		digest := sha256.Sum256([]byte(name))
		r.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1", User: "root",
			Version: &pb.ArtifactVersion{Artifact: name, ManifestSha256: digest[:], ContentName: "x", SizeBytes: 1, Files: 1}}}})
	}
	api, ctx := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "u-admin")), testContext(t)
	var got []string
	for _, limit := range []int32{0, 2} {
		nodes := &pb.ListNodesRequest{Limit: limit}
		for more := true; more; {
			page, err := api.ListNodes(ctx, nodes)
			if err != nil {
				t.Fatal(err)
			}
			for _, v := range page.Nodes {
				got, nodes.After = append(got, v.Node.Id), v.Node.Id
			}
			got, more = append(got, "|"), page.More
		}
		artifacts := &pb.ListArtifactsRequest{Limit: limit / 2}
		for more := true; more; {
			page, err := api.ListArtifacts(ctx, artifacts)
			if err != nil {
				t.Fatal(err)
			}
			for _, v := range page.Artifacts {
				got, artifacts.After = append(got, v.Artifact.Name), v.Artifact.Name
			}
			got, more = append(got, "|"), page.More
		}
	}
	if text := strings.Join(got, " "); text != "n-1 n-2 n-3 | a b | n-1 n-2 | n-3 | a | b |" {
		t.Errorf("the pages of nodes and artifacts are %q, want \"n-1 n-2 n-3 | a b | n-1 n-2 | n-3 | a | b |\"", text)
	}
	_, err := api.ListNodes(ctx, &pb.ListNodesRequest{Limit: -1})
	checkErrorKind(t, "a negative limit", err, pb.ErrorKind_ERROR_KIND_INVALID)
}
