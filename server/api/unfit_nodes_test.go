package api

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestStatusListsFirstUnfitNodes(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-fit", "fit", "127.0.0.1:1", 0)
	for i := range 13 {
		n := &pb.Node{Id: fmt.Sprintf("n-%02d", 20-i), Name: fmt.Sprintf("gpu-%02d", i), Addr: "127.0.0.1:1", Unfit: "the disk is full"}
		r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}})
	}
	silence := &pb.SetNodeState{NodeId: "n-20", State: pb.NodeState_NODE_STATE_SILENT}
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: silence}})
	status, err := api.GetStatus(testContext(t), &pb.GetStatusRequest{})
	if err != nil || status.NodesUnfit != 12 || len(status.UnfitNodes) != 10 {
		t.Fatalf("GetStatus() = %v, %v; want 12 unfit nodes, of which 10 are listed", status, err)
	}
	if first := status.UnfitNodes[0]; first.Name != "gpu-01" || first.Reason != "the disk is full" {
		t.Errorf("the first unfit node is %v, want gpu-01 with a full disk", first)
	}
}
