package clustercmd

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestNodeAndClusterOutputListsEvents checks how the CLI prints the events of one node and of the
// cluster.
func TestNodeAndClusterOutputListsEvents(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	nodes := clitest.ExampleNodes()
	nodes.Nodes = slices.DeleteFunc(nodes.Nodes, func(v *pb.NodeView) bool { return v.Node.Name != "gpu-1" })
	nodes.Nodes[0].Events = []*pb.Event{
		{TimeMs: clitest.FixedNow.AddDate(0, 0, -3).UnixMilli(), Kind: "node.registered", Message: "node gpu-1 joined with 4 devices"},
		{TimeMs: clitest.FixedNow.UnixMilli(), Kind: "node.silent", Message: "node gpu-1 does not answer"}}
	ShowNodes(a, nodes, false)
	a.Printf("\n")
	status := clitest.ExampleClusterStatus()
	status.Events = []*pb.Event{{TimeMs: clitest.FixedNow.UnixMilli(), Kind: "queue.changed", Message: "queue vision was changed by u-1"}}
	ShowStatus(a, status)
	clitest.CheckGolden(t, "events.golden", out.String())
}
