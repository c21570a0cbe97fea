package clustercmd

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestNodeAndClusterOutputListsEvents checks how the CLI prints the events of one node and of the
// cluster.
func TestNodeAndClusterOutputListsEvents(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	nodes := clitest.ExampleNodes()
	if err := filterToNode(nodes, "gpu-1"); err != nil {
		t.Fatal(err)
	}
	nodes.Nodes[0].Events = []*pb.Event{
		{TimeMs: clitest.FixedNow.AddDate(0, 0, -3).UnixMilli(), Kind: "node.registered", Message: "node gpu-1 joined with 4 devices"},
		{TimeMs: clitest.FixedNow.UnixMilli(), Kind: "node.silent", Message: "node gpu-1 does not answer"}}
	ShowNodes(a, nodes, false)
	a.Printf("\n")
	status := clitest.ExampleClusterStatus()
	status.Events = []*pb.Event{{TimeMs: clitest.FixedNow.UnixMilli(), Kind: "queue.changed", Message: "queue vision was changed by u-1"}}
	ShowStatus(a, status)
	clitest.CheckGolden(t, "events.golden", out.String())

	const want = `there is no node "gpu-9" (hint: to list the nodes, run: llmos nodes)`
	if err := filterToNode(nodes, "gpu-9"); err == nil || fault.From(err).Error() != want {
		t.Errorf("filterToNode(gpu-9) returned %v, want %q", err, want)
	}
}
