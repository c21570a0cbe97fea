package cluster_test

import (
	"testing"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestNewAgentSessionReplacesOldSession opens a second session for a node. The first session must
// end with a conflict error, and only the second may receive assignments.
func TestNewAgentSessionReplacesOldSession(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 0)
	older := agent.Connect()
	newer := agent.Connect()
	checkErrorKind(t, "the older session's end", older.AwaitEnd(), conflict)
	id := submit(t, c, newJobSpec("one", 1, 1, 0), "")
	assignment := newer.AwaitAssignment(id, toRun)
	if got := older.AssignedTasks(); len(got) != 0 {
		t.Errorf("the replaced session received the tasks %v, want none", got)
	}
	newer.Report(cluster.NewReport(assignment.Task, running))
	if err := newer.Err(); err != nil {
		t.Errorf("the newer session ended with %v, want an open session", err)
	}
	nodes := 0
	for n := range readState(t, c).Nodes() {
		nodes++
		if n.State != pb.NodeState_NODE_STATE_READY {
			t.Errorf("node %s is %v after its older session ended, want NODE_STATE_READY", n.Name, n.State)
		}
	}
	if nodes != 1 {
		t.Errorf("the state has %d nodes, want 1", nodes)
	}
}

func TestFollowersRedirectAgentsToLeader(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 0)
	leader := c.Leader()
	for _, s := range followers(c, leader) {
		err := agent.Dial(s.Addr()).AwaitEnd()
		checkErrorKind(t, "a follower's answer", err, notLeader)
		if addr := fault.From(err).Fault.LeaderAddr; addr != leader.Addr() {
			t.Errorf("follower %s redirected the agent to %q, want the leader %s", s.Config.Name, addr, leader.Addr())
		}
	}
}

// TestAgentReportsAreAcknowledgedOnlyAfterRaftCommit partitions the leader while an agent is
// connected to it. The leader cannot commit, so it must not acknowledge the agent's report. The new
// leader receives the report only when the agent sends it again.
func TestAgentReportsAreAcknowledgedOnlyAfterRaftCommit(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 0)
	session := agent.Connect()
	id := submit(t, c, newJobSpec("one", 1, 1, 0), "")
	task := session.AwaitAssignment(id, toRun).Task
	leader := c.Leader()
	session.Report(cluster.NewReport(task, running))
	if got := leader.LocalState().Task(task.Id).State; got != running {
		t.Errorf("the task is %v in the leader's state after the acknowledgement, want TASK_STATE_RUNNING", got)
	}

	acked := session.Acked()
	c.Network.Cut(leader.Config.Listen)
	session.Send(cluster.NewReport(task, succeeded))
	checkErrorKind(t, "the session's end", session.AwaitEnd(), notLeader, unavailable)
	if session.Acked() != acked {
		t.Error("the partitioned leader acknowledged a report, want no acknowledgement without a quorum")
	}
	if got := readState(t, c).Task(task.Id).State; got != running {
		t.Errorf("the task is %v in the majority's state before the report was resent, want TASK_STATE_RUNNING", got)
	}
	again := agent.Connect(cluster.NewReport(task, succeeded))
	again.AwaitForget(task.Id)
	c.Network.Heal(leader.Config.Listen)
	wait.For(t, "the healed server to catch up", func() bool {
		return leader.LocalState().Job(id).State == pb.JobState_JOB_STATE_SUCCEEDED
	})
	checkLedgerEmpty(t, c.WaitSameState())
}

// TestRunningTasksSurviveLeaderFailover kills the leader while a job runs. The agent must reconnect
// to the new leader with its tasks unchanged.
func TestRunningTasksSurviveLeaderFailover(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	agent := c.Agent("node", 4, 2)
	session := agent.Connect()
	id := submit(t, c, newJobSpec("long", 2, 1, 1), "")
	session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
	wait.For(t, "both tasks", func() bool { return len(session.AssignedTasks()) == 2 })
	s := readState(t, c)
	session.Report(taskReports(s, id, 1, running)...)
	killed := c.Leader()
	c.Kill(killed)
	session = agent.Connect(taskReports(s, id, 1, running)...)
	if got := session.AssignedTasks(); len(got) != 2 {
		t.Errorf("the new leader assigned the tasks %v, want the 2 running tasks", got)
	}
	checkAttemptIsRunning(t, readState(t, c), id, 1)
	session.Report(taskReports(s, id, 1, succeeded)...)
	after := waitForState(t, c, "the job's end", func(s *state.State) bool { return s.Job(id).FinishedMs != 0 })
	if j := after.Job(id); j.State != pb.JobState_JOB_STATE_SUCCEEDED || j.Epoch != 1 {
		t.Errorf("the job is %v, want success in its current attempt", j)
	}
	killed.Start()
	checkLedgerEmpty(t, c.WaitSameState())
}
