package controller_test

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAgentOlderThanStateVersionKeepsItsTasksAndGetsNoNewOnes(t *testing.T) {
	const release10 = "protocol=3"
	r := newControllerAtVersion(t, 10)
	r.runCommands("hello n-a/1 "+release10, "settle", "submit steady", "settle", "report n-a/1 1 steady-1.e1.r0=RUNNING", "settle")
	check := func(when string, want pb.JobState) {
		t.Helper()
		st := r.log.State()
		if steady := st.Job("steady-1"); steady.State != pb.JobState_JOB_STATE_RUNNING || steady.Epoch != 1 {
			t.Errorf("%s, steady-1 is %s in epoch %d, want its first attempt running", when, steady.State, steady.Epoch)
		}
		if got := st.Job("waits-1").State; got != want {
			t.Errorf("%s, waits-1 is %s, want %s", when, got, want)
		}
	}
	checkOutdated := func(when string) {
		t.Helper()
		check(when, pb.JobState_JOB_STATE_PENDING)
		const wantWhy = "no node is ready: n-a is running an outdated agent; upgrade llmos on the outdated nodes"
		if got := r.runCommand("explain waits-1"); !strings.Contains(got, wantWhy) {
			t.Errorf("%s, the explanation is %q, want %q", when, got, wantWhy)
		}
		const wantUnfit = "the agent is older than llmos 0.11, which the cluster requires; upgrade llmos on this node"
		if got := r.log.State().Node("n-a").Unfit; got != wantUnfit {
			t.Errorf("%s, the node is unfit because of %q, want %q", when, got, wantUnfit)
		}
	}

	r.runCommands("log raise_version{version:11}", "submit waits", "settle")
	checkOutdated("after the raise")
	r.runCommands("lead", "hello n-a/2 "+release10+" steady-1.e1.r0=RUNNING", "settle")
	checkOutdated("with a new leader")
	r.runCommands("hello n-a/3 steady-1.e1.r0=RUNNING", "settle")
	check("after the agent's upgrade", pb.JobState_JOB_STATE_RUNNING)
}

func TestJobThatNeedsAnOutdatedNodeNamesTheUpgrade(t *testing.T) {
	r := newTestController(t)
	r.runCommands("hello n-a/1 cpu=1", "hello n-b/1 cpu=1 protocol=3", "settle", "submit both count=2", "settle")
	const want = "needs nodes that are not schedulable: n-b is running an outdated agent; upgrade llmos on the outdated nodes"
	if got := r.runCommand("explain both-1"); !strings.Contains(got, want) {
		t.Errorf("the explanation is %q, want %q", got, want)
	}
}

func TestAgentBeforePreviousReleaseStartsNoPlacedTask(t *testing.T) {
	r := newTestController(t)
	r.runCommands("hello n-a/1", "settle", "submit placed", "settle", "lead")
	r.collectMessages()
	r.openSession([]string{"n-a/2", "protocol=2"})
	var desired []pb.TaskDesired
	for _, m := range r.collectMessages() {
		for _, a := range m.Message.GetDesired().GetAssignments() {
			desired = append(desired, a.Task.Desired)
		}
	}
	if len(desired) != 1 || desired[0] != pb.TaskDesired_TASK_DESIRED_STOP {
		t.Errorf("the agent got assignments with the desired states %v, want one that stops the task", desired)
	}
}
