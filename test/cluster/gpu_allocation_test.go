package cluster_test

import (
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
)

// TestThirdJobIsPendingUntilGPUIsFree runs two single-GPU jobs at the same time on a node with 4
// CPUs and 2 GPUs. A third job must be pending with a reason and start when a GPU is free. No
// allocation may remain at the end.
func TestThirdJobIsPendingUntilGPUIsFree(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 2).Connect()
	one := submit(t, c, newJobSpec("one", 1, 2, 1), "")
	two := submit(t, c, newJobSpec("two", 1, 1, 1), "")
	tasks := map[string]*pb.Task{}
	devices := map[string]string{}
	for _, id := range []string{one, two} {
		assignment := agent.AwaitAssignment(id, toRun)
		tasks[id] = assignment.Task
		if len(assignment.Allocation.Devices) != 1 || len(assignment.AttemptKey) != 32 {
			t.Fatalf("the assignment of job %s is %v, want 1 device and a 32-byte attempt key", id, assignment)
		}
		devices[assignment.Allocation.Devices[0].DeviceId] = id
	}
	if len(devices) != 2 {
		t.Errorf("the two jobs have the devices %v, want 2 different devices", devices)
	}
	agent.Report(cluster.NewReport(tasks[one], running), cluster.NewReport(tasks[two], running))
	checkAllocatedCPUAndDevices(t, readState(t, c), 3000, 2)

	three := submit(t, c, newJobSpec("three", 1, 1, 1), "")
	why, err := c.Client().ExplainJob(c.Context(), &pb.ExplainJobRequest{JobId: three})
	if err != nil || why.State != pb.JobState_JOB_STATE_PENDING || !strings.Contains(why.Reason, "GPU") {
		t.Errorf("ExplainJob() of the third job returned %v, %v; want a pending job with a reason about GPUs", why, err)
	}
	t.Logf("why: %s; %s", why.GetReason(), why.GetRemedy())
	if v := getJob(t, c, three); v.WaitingReason == "" || v.Attempt != nil {
		t.Errorf("GetJob() of the third job returned %v, want a pending reason and no attempt", v)
	}

	agent.Report(cluster.NewReport(tasks[one], succeeded))
	assignment := agent.AwaitAssignment(three, toRun)
	if id := devices[assignment.Allocation.Devices[0].DeviceId]; id != one {
		t.Errorf("the third job received the device of job %s, want the device of the finished job %s", id, one)
	}
	agent.Report(cluster.NewReport(tasks[two], succeeded), cluster.NewReport(assignment.Task, running))
	checkAllocatedCPUAndDevices(t, readState(t, c), 1000, 1)
	agent.Report(cluster.NewReport(assignment.Task, succeeded))
	s := readState(t, c)
	for _, id := range []string{one, two, three} {
		if j := s.Job(id); j.State != pb.JobState_JOB_STATE_SUCCEEDED || j.ExitCode != 0 {
			t.Errorf("job %s is %v, want success with exit code 0", id, j)
		}
	}
	checkLedgerEmpty(t, s)
	checkLedgerEmpty(t, c.WaitSameState())
}

// checkAllocatedCPUAndDevices checks the CPU and devices allocated on the cluster's only node.
func checkAllocatedCPUAndDevices(t *testing.T, s *state.State, cpuMilli int64, devices int) {
	t.Helper()
	for a := range s.Accounts() {
		held := 0
		for _, d := range a.Devices {
			if d.ShareAllocated == 1000 {
				held++
			}
		}
		if a.CpuAllocated != cpuMilli || held != devices {
			t.Errorf("%d millicores and %d devices are allocated, want %d and %d", a.CpuAllocated, held, cpuMilli, devices)
		}
	}
}
