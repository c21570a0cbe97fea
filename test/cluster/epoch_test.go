package cluster_test

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestReportsFromSupersededAttemptOnlyReleaseAllocations loses a node that runs a two-task gang,
// which restarts on another node as epoch 2. Later reports from the first node about epoch 1 must
// not affect the job. Each old task keeps its allocation until the node reports that the task has
// ended.
func TestReportsFromSupersededAttemptOnlyReleaseAllocations(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	one := c.Agent("one", 4, 2)
	first := one.Connect()
	gang := newJobSpec("gang", 2, 1, 1)
	gang.LostAfterMs = 100 // the tasks are lost as soon as the node is unreachable
	id := submit(t, c, gang, "")
	wait.For(t, "both tasks on the first node", func() bool { return len(first.AssignedTasks()) == 2 })
	first.Report(taskReports(readState(t, c), id, 1, running)...)

	two := c.Agent("two", 4, 2)
	second := two.Connect()
	first.StopHeartbeats()
	wait.For(t, "the gang on the second node", func() bool { return len(second.AssignedTasks()) == 2 })
	s := readState(t, c)
	checkAttemptIsRunning(t, s, id, 2)
	for task := range s.JobTasks(id, 1) {
		if task.State != lost || s.Allocation(task.Id) == nil {
			t.Errorf("task %s of the unreachable node is %v with allocation %v, want lost and fenced", task.Id, task.State, s.Allocation(task.Id))
		}
	}
	second.Report(taskReports(s, id, 2, running)...)

	// The first node reconnects and reports that its old tasks are still running. It also sends
	// reports for the tasks of the second node.
	back := one.Connect(taskReports(s, id, 1, running)...)
	for _, o := range back.AssignedTasks() {
		if a := back.AwaitAssignment(id, toStop); a.Task.Epoch != 1 {
			t.Errorf("the reconnected node has the stop assignment %s, want only tasks of attempt 1", o)
		}
	}
	back.Report(taskReports(s, id, 2, succeeded)...)                                 // These tasks belong to the other node.
	second.Report(&pb.TaskReport{TaskId: id + ".e2.r0", Epoch: 1, State: succeeded}) // This report has the wrong attempt number (epoch).
	s = readState(t, c)
	checkAttemptIsRunning(t, s, id, 2)
	checkAllocatedDevices(t, s, id, 1, 2)
	checkAllocatedDevices(t, s, id, 2, 2)

	ended := taskReports(s, id, 1, succeeded)
	back.Report(ended[0])
	s = readState(t, c)
	checkAttemptIsRunning(t, s, id, 2)
	checkAllocatedDevices(t, s, id, 1, 1)
	ended[1].State = stopped
	back.Report(ended[1])
	s = readState(t, c)
	checkAttemptIsRunning(t, s, id, 2)
	checkAllocatedDevices(t, s, id, 1, 0)
	checkAllocatedDevices(t, s, id, 2, 2)
	for task := range s.JobTasks(id, 1) {
		if task.State != lost {
			t.Errorf("task %s is %v after the stale reports, want lost", task.Id, task.State)
		}
		back.AwaitForget(task.Id)
	}

	second.Report(taskReports(s, id, 2, succeeded)...)
	if v := getJob(t, c, id); v.Job.State != pb.JobState_JOB_STATE_SUCCEEDED || v.Job.Epoch != 2 {
		t.Errorf("the job is %v, want success in its current attempt", v.Job)
	}
	checkLedgerEmpty(t, c.WaitSameState())
}

// taskReports returns a report with the given state for every task of an attempt.
func taskReports(s *state.State, job string, epoch uint64, as pb.TaskState) (out []*pb.TaskReport) {
	for task := range s.JobTasks(job, epoch) {
		out = append(out, cluster.NewReport(task, as))
	}
	return out
}

func checkAttemptIsRunning(t *testing.T, s *state.State, id string, epoch uint64) {
	t.Helper()
	if j := s.Job(id); j.State != pb.JobState_JOB_STATE_RUNNING || j.Epoch != epoch {
		t.Errorf("the job is %v in epoch %d, want running in epoch %d: %s", j.State, j.Epoch, epoch, j.Reason)
	}
	if err := state.CheckInvariants(s); err != nil {
		t.Error(err)
	}
}

// checkAllocatedDevices checks the number of devices allocated to the tasks of an attempt.
func checkAllocatedDevices(t *testing.T, s *state.State, id string, epoch uint64, want int) {
	t.Helper()
	held := 0
	for task := range s.JobTasks(id, epoch) {
		held += len(s.Allocation(task.Id).GetDevices())
	}
	if held != want {
		t.Errorf("attempt %d has %d allocated devices, want %d", epoch, held, want)
	}
}
