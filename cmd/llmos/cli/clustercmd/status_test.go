package clustercmd

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestStatusCountsUnlistedUnfitNodes(t *testing.T) {
	got := formatUnfitNodes(&pb.ClusterStatus{NodesUnfit: 200, UnfitNodes: []*pb.UnfitNode{{Name: "gpu-1", Reason: "the disk is full"}}})
	want := []string{"gpu-1 accepts no new tasks: the disk is full", "and 199 other nodes; to list all nodes, run: llmos nodes"}
	if !slices.Equal(got, want) {
		t.Errorf("formatUnfitNodes() = %q, want %q", got, want)
	}
}
