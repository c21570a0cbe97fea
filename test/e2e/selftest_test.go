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
	skipIfShort(t)
	b := startDeviceCluster(t, threeGPUs)
	busy, node := b.startGPUJob("busy"), b.getNode().Node
	free := node.Devices[0].Id
	if free == b.deviceOfJob(busy) {
		free = node.Devices[1].Id
	}
	b.writeDevices(threeGPUs + "tests: [{device: " + free + ", wrong: it computes 2 x 2 = 5}]\n")
	why := "not accepting new tasks: failed a hardware test, and stays unschedulable until you run llmos repair (device " + free + ": it computes 2 x 2 = 5)"
	out, err := b.Command(b.Ctx, "test", node.Name).CombinedOutput()
	if err == nil || !strings.Contains(string(out), why) || !strings.Contains(string(out), "in use by task "+busy) {
		t.Fatalf("llmos test returned error %v and printed %q, want a failure with %q and the busy device's task", err, out, why)
	}
	b.waitForNode("an unfit reason", func(n *pb.NodeView) bool { return n.Node.Unfit != "" })
	b.checkCLIOutputContains(why, "nodes")
	next := b.submit(b.newJobSpec("next", 1, 1))
	b.checkCLIOutputContains("cleared: device "+free, "repair", node.Name)
	b.waitForRunning(next)
	checkJobNotRestarted(t, b.getJob(busy))
}
