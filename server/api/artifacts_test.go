package api

import (
	"bytes"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestArtifactRPCsRespectCallerPermissions lists, updates and removes artifacts as different users.
// It also checks that the server selects a node for a push.
func TestArtifactRPCsRespectCallerPermissions(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	jane := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "jane"))
	john := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "john"))
	ctx := testContext(t)
	digest := bytes.Repeat([]byte{7}, 32)

	_, err := jane.PreparePush(ctx, &pb.PreparePushRequest{Name: "llama", ManifestSha256: digest, SizeBytes: 1})
	checkErrorKind(t, "a push without nodes", err, pb.ErrorKind_ERROR_KIND_NO_CAPACITY)
	r.registerNode("n-000000000001", "a", "127.0.0.1:1", 8)
	r.registerNode("n-000000000002", "b", "127.0.0.1:1", 8)
	_, err = jane.PreparePush(ctx, &pb.PreparePushRequest{Name: "llama", ManifestSha256: digest, SizeBytes: 1 << 40})
	checkErrorKind(t, "a push that fits on no disk", err, pb.ErrorKind_ERROR_KIND_NO_CAPACITY)
	first, err := jane.PreparePush(ctx, &pb.PreparePushRequest{Name: "llama", ManifestSha256: digest, SizeBytes: 1})
	if err != nil || first.Held {
		t.Fatalf("first PreparePush() = %v, %v; want Held = false", first, err)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}, {Name: "text", Weight: 1}}}}})
	r.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: first.NodeId, User: "jane", Queue: "vision", Tag: "v1",
		Version: &pb.ArtifactVersion{Artifact: "llama", ManifestSha256: digest, ContentName: "llama", SizeBytes: 5, Files: 1}}}})
	again, err := jane.PreparePush(ctx, &pb.PreparePushRequest{Name: "llama", ManifestSha256: digest, SizeBytes: 1})
	if err != nil || !again.Held || again.NodeId != first.NodeId {
		t.Errorf("second PreparePush() = %v, %v; want Held = true on node %s", again, err, first.NodeId)
	}
	_, err = john.PreparePush(ctx, &pb.PreparePushRequest{Name: "llama", ManifestSha256: digest})
	checkErrorKind(t, "a push into another team's queue", err, pb.ErrorKind_ERROR_KIND_DENIED)

	for _, who := range []struct {
		name  string
		api   pb.ClusterServiceClient
		queue string
		sees  int
	}{{"the owner", jane, "", 1}, {"another", john, "", 0}, {"another in its queue", john, "vision", 1}} {
		list, err := who.api.ListArtifacts(ctx, &pb.ListArtifactsRequest{AsQueue: who.queue})
		if err != nil || len(list.Artifacts) != who.sees {
			t.Errorf("ListArtifacts() as %s = %v, %v; want %d artifacts", who.name, list, err, who.sees)
		}
	}
	_, err = john.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: "llama"})
	checkErrorKind(t, "reading another queue's artifact", err, pb.ErrorKind_ERROR_KIND_DENIED)
	_, err = john.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: "nobody"})
	checkErrorKind(t, "an unknown artifact", err, kindNotFound)

	ref := &pb.ArtifactRef{Name: "llama", Tag: "v1"}
	changed, err := jane.ChangeArtifact(ctx, &pb.ChangeArtifactRequest{Change: &pb.ChangeArtifact{Artifact: ref, User: "john", Tags: []string{"best"}, Pin: &pb.ArtifactPin{}}})
	if err != nil || changed.Version != 1 {
		t.Fatalf("ChangeArtifact() = %v, %v; want version 1", changed, err)
	}
	if pin := server.LocalState().ArtifactVersion("llama", 1).GetPin(); pin.GetUser() != "jane" {
		t.Errorf("the artifact's pin is %v, want a pin by the caller jane", pin)
	}
	_, err = jane.RemoveArtifact(ctx, &pb.RemoveArtifactRequest{Artifact: ref})
	checkErrorKind(t, "a pinned version", err, pb.ErrorKind_ERROR_KIND_CONFLICT)
	_, err = john.RemoveArtifact(ctx, &pb.RemoveArtifactRequest{Artifact: ref})
	checkErrorKind(t, "another user's version", err, pb.ErrorKind_ERROR_KIND_DENIED)
}

func TestPushGoesToNodeWithNewestVersion(t *testing.T) {
	r := newFakeCluster(t)
	jane := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	// The free space of a fake node is the length of its ID.
	const small, large, other = "n-000000000001", "n-0000000000002", "n-0000000000003"
	for _, id := range []string{small, large, other} {
		r.registerNode(id, id, "127.0.0.1:1", 8)
	}
	for _, id := range []string{small, large} {
		v := &pb.ArtifactVersion{Artifact: "corpus", ManifestSha256: make([]byte, 32), ContentName: "corpus", SizeBytes: 5, Files: 1}
		publish := &pb.PublishArtifact{NodeId: id, User: "jane", Version: v}
		r.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	}
	checkNodes := func(size int, want ...string) {
		t.Helper()
		for i := range byte(16) {
			digest := bytes.Repeat([]byte{i + 1}, 32)
			req := &pb.PreparePushRequest{Name: "corpus", ManifestSha256: digest, SizeBytes: int64(size), Incremental: true}
			to, err := jane.PreparePush(ctx, req)
			if err != nil || !slices.Contains(want, to.NodeId) {
				t.Fatalf("PreparePush() of %d bytes = %v, %v; want one of %v", size, to, err, want)
			}
		}
	}
	checkNodes(1, small, large)
	checkNodes(len(large), large)
	r.mustApply(&pb.Command{Op: &pb.Command_DrainNode{DrainNode: &pb.DrainNode{NodeId: large, Drain: &pb.Drain{}}}})
	checkNodes(1, small)
	checkNodes(len(large), other)
}
