package e2e

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestFailedGPUSelfTestDrainsNode checks that a node whose GPU computes wrong results is drained
// with that reason until it is repaired. Its running task continues, so the self-test does not
// evaluate performance.
func TestFailedGPUSelfTestDrainsNode(t *testing.T) {
	slow(t)
	b := sitAtBench(t, threeGPUs)
	busy, node := b.on("busy"), b.node().Node
	free := node.Devices[0].Id
	if free == b.deviceOf(busy) {
		free = node.Devices[1].Id
	}
	b.write(threeGPUs + "tests: [{device: " + free + ", wrong: it computes 2 x 2 = 5}]\n")
	why := "not accepting new tasks: failed a hardware test, and stays unschedulable until you run llmos repair (device " + free + ": it computes 2 x 2 = 5)"
	out, err := b.c.Command(b.ctx, "test", node.Name).CombinedOutput()
	if err == nil || !strings.Contains(string(out), why) || !strings.Contains(string(out), "in use by task "+busy) {
		t.Fatalf("%v\n%s", err, out)
	}
	b.seeNode("unfit", func(n *pb.NodeView) bool { return n.Node.Unfit != "" })
	b.says(why, "nodes")
	next := b.submit(b.job("next", 1, 1))
	b.says("cleared: device "+free, "repair", node.Name)
	b.seeRunning(next)
	untouched(t, b.view(busy))
}
