package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// deviceCluster is a testCluster with one node whose simulated devices are described by a YAML
// file. Tests rewrite that file to inject device errors.
type deviceCluster struct {
	*testCluster
	devicesFile string
}

func startDeviceCluster(t *testing.T, script string) *deviceCluster {
	t.Helper()
	c := &deviceCluster{devicesFile: filepath.Join(t.TempDir(), "devices.yaml")}
	if err := os.WriteFile(c.devicesFile, []byte(script), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LLMOS_ALLOW_MIG", "true")
	c.testCluster = startCluster(t, 1, 1, c.devicesFile)
	return c
}

// writeDevices atomically replaces the file that describes the simulated devices.
func (c *deviceCluster) writeDevices(script string) {
	c.T.Helper()
	if err := os.WriteFile(c.devicesFile+".new", []byte(script), 0o644); err != nil {
		c.T.Fatal(err)
	}
	if err := os.Rename(c.devicesFile+".new", c.devicesFile); err != nil {
		c.T.Fatal(err)
	}
}

func (c *deviceCluster) getNode() *pb.NodeView {
	c.T.Helper()
	nodes, err := c.API.ListNodes(c.Ctx, &pb.ListNodesRequest{Detail: true})
	if err != nil || len(nodes.Nodes) != 1 {
		c.T.Fatalf("ListNodes() returned %v, %v; want 1 node", nodes, err)
	}
	return nodes.Nodes[0]
}

// waitForNode waits until the node satisfies ok, and returns its view.
func (c *deviceCluster) waitForNode(what string, ok func(*pb.NodeView) bool) *pb.NodeView {
	c.T.Helper()
	var node *pb.NodeView
	wait.NoError(c.T, func() error {
		node = c.getNode()
		if !ok(node) {
			return fmt.Errorf("ListNodes() returned %v, want a node with %s", node, what)
		}
		return nil
	})
	return node
}

// formatHealth formats the health of a node's devices, for example "gpu-a:ok gpu-b:failed".
func formatHealth(n *pb.NodeView) string {
	var out []string
	for _, d := range n.Node.Devices {
		out = append(out, d.Id+":"+strings.ToLower(strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")))
	}
	return strings.Join(out, " ")
}

func (c *deviceCluster) waitForHealth(want string) *pb.NodeView {
	c.T.Helper()
	return c.waitForNode(want, func(n *pb.NodeView) bool { return formatHealth(n) == want })
}

// deviceOfJob returns the ID of the device allocated to a job's only task.
func (c *deviceCluster) deviceOfJob(id string) string {
	c.T.Helper()
	a := c.getJob(id).Allocations
	if len(a) != 1 || len(a[0].Devices) != 1 {
		c.T.Fatalf("job %s has the allocations %v, want one with 1 device", id, a)
	}
	return a[0].Devices[0].DeviceId
}

// startGPUJob starts a job with one task on one device, and returns the job ID.
func (c *deviceCluster) startGPUJob(name string) (jobID string) {
	c.T.Helper()
	spec := c.newJobSpec(name, 1, 1)
	id := c.submit(spec)
	c.waitForRunning(id)
	return id
}

func (c *deviceCluster) checkCLIOutputContains(want string, args ...string) {
	c.T.Helper()
	s := runCLI(c.T, c.testCluster, args...)
	if !strings.Contains(s.stdout+s.stderr, want) {
		c.T.Errorf("llmos %s printed %q, want text that contains %q", strings.Join(args, " "), s.stdout+s.stderr, want)
	}
}

// repairNodeOrDevice runs llmos repair for a node or a device, and retries until the agent responds.
func (c *deviceCluster) repairNodeOrDevice(want string, args ...string) {
	c.T.Helper()
	var result commandResult
	wait.NoError(c.T, func() error {
		result = runCLI(c.T, c.testCluster, append([]string{"repair"}, args...)...)
		if result.code != 0 {
			return fmt.Errorf("llmos repair %s returned %v, want exit code 0", strings.Join(args, " "), result)
		}
		return nil
	})
	if !strings.Contains(result.stdout, want) {
		c.T.Errorf("llmos repair %s printed %q, want text that contains %q", strings.Join(args, " "), result.stdout, want)
	}
}

func checkJobNotRestarted(t *testing.T, v *pb.JobView) {
	t.Helper()
	if !isRunning(v) || v.Job.Epoch != 1 {
		t.Errorf("job %s is %v, want it running in attempt 1", v.Job.Id, v.Job)
	}
}

const threeGPUs = "devices:\n  - {model: H100-80GB, id: gpu-a}\n  - {model: H100-80GB, id: gpu-b}\n  - {model: H100-80GB, id: gpu-c}\n"

// TestXID48MovesTaskAndDisablesGPU checks that the task on the failed GPU restarts on another GPU
// without using a retry. The failed GPU gets no new tasks until it is repaired, and the task on the
// neighboring GPU is unaffected.
func TestXID48MovesTaskAndDisablesGPU(t *testing.T) {
	c := startDeviceCluster(t, threeGPUs)
	affected, other := c.startGPUJob("hurt"), c.startGPUJob("other")
	device := c.deviceOfJob(affected)
	c.writeDevices(threeGPUs + "xids: [{device: " + device + ", xid: 48}]\n")
	v := c.WaitForJob(affected, "a running attempt after the fault", func(v *pb.JobView) bool { return isRunning(v) && v.Job.Epoch == 2 })
	if v.Job.RetriesLeft != 0 || c.deviceOfJob(affected) == device {
		t.Errorf("the restarted job runs on %s with %d retries left, want another device than %s and 0 retries", c.deviceOfJob(affected), v.Job.RetriesLeft, device)
	}
	checkJobNotRestarted(t, c.getJob(other))
	n := c.waitForNode("a failed device", func(n *pb.NodeView) bool { return strings.Contains(formatHealth(n), device+":failed") })
	if n.Node.Unfit != "" {
		t.Errorf("the node is unfit because of %q, want a schedulable node", n.Node.Unfit)
	}
	c.checkCLIOutputContains("is failed: XID 48 (uncorrectable double-bit ECC error", "nodes")
	third := c.submit(c.newJobSpec("third", 1, 1))
	c.checkCLIOutputContains("cleared: device "+device+": XID 48", "repair", n.Node.Name, device)
	c.waitForRunning(third)
	if got := c.deviceOfJob(third); got != device {
		t.Errorf("the third job runs on %s, want the repaired device %s", got, device)
	}
}

// TestXID79StopsTaskAndMarksNodeUnfit checks that the task on the failed GPU is stopped and that
// the node gets no new tasks, even after an agent restart. Other tasks on the node keep running.
func TestXID79StopsTaskAndMarksNodeUnfit(t *testing.T) {
	skipIfShort(t)
	c := startDeviceCluster(t, threeGPUs)
	affected, other := c.startGPUJob("hurt"), c.startGPUJob("other")
	device := c.deviceOfJob(affected)
	c.writeDevices(threeGPUs + "xids: [{device: " + device + ", xid: 79}]\n")
	v := c.WaitForJob(affected, "the pending state", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING })
	if !strings.Contains(v.Job.Reason, "XID 79 (GPU has fallen off the bus) on device "+device) {
		t.Errorf("the job's reason is %q, want XID 79 on device %s", v.Job.Reason, device)
	}
	checkJobNotRestarted(t, c.getJob(other))
	name := c.waitForNode("an unfit reason", func(n *pb.NodeView) bool { return n.Node.Unfit != "" }).Node.Name
	c.checkCLIOutputContains("not accepting new tasks: device "+device+": XID 79", "nodes")
	c.checkCLIOutputContains("unfit", "nodes")
	agent := c.Agents[0]
	agent.Stop(wait.Timeout)
	c.writeDevices(threeGPUs) // Clear the XID error, so that the restarted agent does not detect it again.
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	// Repairing a healthy device changes nothing, but shows that the restarted agent is reachable.
	c.repairNodeOrDevice("has no recorded errors to clear", name, c.deviceOfJob(other))
	if v := c.getJob(affected); v.Job.State != pb.JobState_JOB_STATE_PENDING {
		t.Errorf("the job is %v while the only node is unfit, want a pending job", v.Job)
	}
	c.repairNodeOrDevice("cleared: device "+device, name)
	c.WaitForJob(affected, "a running attempt after the fault", func(v *pb.JobView) bool { return isRunning(v) && v.Job.Epoch == 2 })
	checkJobNotRestarted(t, c.getJob(other))
}

// TestUnresponsiveGPUDriverBlocksNewTasks checks that running tasks continue while the driver
// returns errors, and that no new task starts. The node recovers automatically when the driver
// does.
func TestUnresponsiveGPUDriverBlocksNewTasks(t *testing.T) {
	skipIfShort(t)
	c := startDeviceCluster(t, threeGPUs)
	before := c.startGPUJob("before")
	c.writeDevices("error: the driver is busy\n")
	c.waitForHealth("gpu-a:stale gpu-b:stale gpu-c:stale")
	after := c.submit(c.newJobSpec("after", 1, 1))
	c.WaitForJob(after, "a pending reason", func(v *pb.JobView) bool { return v.WaitingReason != "" })
	checkJobNotRestarted(t, c.getJob(before))
	c.writeDevices(threeGPUs)
	c.waitForHealth("gpu-a:ok gpu-b:ok gpu-c:ok")
	c.waitForRunning(after)
	checkJobNotRestarted(t, c.getJob(before))
}

// TestVanishedGPUDoesNotShiftAllocations removes an allocated GPU and reorders the others. The
// missing GPU stays allocated until its task ends, and allocations follow device IDs and not
// indexes.
func TestVanishedGPUDoesNotShiftAllocations(t *testing.T) {
	skipIfShort(t)
	c := startDeviceCluster(t, threeGPUs)
	first, second := c.startGPUJob("first"), c.startGPUJob("second")
	held, kept := c.deviceOfJob(first), c.deviceOfJob(second)
	third := strings.NewReplacer(held, "", kept, "", "gpu-agpu-b", "", " ", "").Replace("gpu-a gpu-b gpu-c")
	c.writeDevices("devices:\n  - {model: H100-80GB, id: " + third + "}\n  - {model: H100-80GB, id: " + kept + "}\n")
	c.waitForNode("a missing device", func(n *pb.NodeView) bool { return strings.Contains(formatHealth(n), held+":gone") })
	checkJobNotRestarted(t, c.getJob(first))
	checkJobNotRestarted(t, c.getJob(second))
	if got := c.deviceOfJob(second); got != kept {
		t.Errorf("the second job has the device %s, want its original device %s", got, kept)
	}
	c.finishJob("first")
	c.waitForSuccess(first)
	c.waitForNode("no entry for the missing device", func(n *pb.NodeView) bool { return !strings.Contains(formatHealth(n), held) })
	fresh := c.startGPUJob("fresh")
	if got := c.deviceOfJob(fresh); got != third {
		t.Errorf("the new job runs on %s, want the free device %s", got, third)
	}
}

// TestGPUIsSplitIntoMIGSlicesOnlyWhenIdle checks that llmos mig is rejected while a task uses the
// GPU. After the task ends, the GPU is partitioned and a job can use a slice.
func TestGPUIsSplitIntoMIGSlicesOnlyWhenIdle(t *testing.T) {
	skipIfShort(t)
	c := startDeviceCluster(t, "devices: [{model: A100-80GB, id: gpu-a}]\n")
	holder := c.startGPUJob("holder")
	name := c.getNode().Node.Name
	c.checkCLIOutputContains("is using device gpu-a", "mig", name, "gpu-a", "2x1g.10gb,3g.40gb")
	c.finishJob("holder")
	c.waitForSuccess(holder)
	c.checkCLIOutputContains("gpu-a-s2 A100-80GB 3g.40gb", "mig", name, "0", "2x1g.10gb,3g.40gb")
	c.waitForHealth("gpu-a-s0:ok gpu-a-s1:ok gpu-a-s2:ok")
	spec := c.newJobSpec("sliced", 1, 1)
	spec.Roles[0].Resources.MigProfile = "3g.40gb"
	sliced := c.submit(spec)
	c.waitForRunning(sliced)
	if got := c.deviceOfJob(sliced); got != "gpu-a-s2" {
		t.Errorf("the job runs on %s, want the MIG slice gpu-a-s2", got)
	}
	c.checkCLIOutputContains("is using device gpu-a-s2", "mig", name, "gpu-a", "whole")
	c.checkCLIOutputContains("gpu-a-s2", "devices")
	c.finishJob("sliced")
	c.waitForSuccess(sliced)
	c.checkCLIOutputContains("gpu-a A100-80GB", "mig", name, "gpu-a", "whole")
	c.waitForHealth("gpu-a:ok")
}
