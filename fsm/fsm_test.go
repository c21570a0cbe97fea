package fsm

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// TestChangeNotificationFiresOnApplyAndSnapshotRestore also checks that the new state is visible by
// the time the channel is closed.
func TestChangeNotificationFiresOnApplyAndSnapshotRestore(t *testing.T) {
	k := newScenario(t)
	changed := k.fsm.StateChanged()
	if isClosed(changed) {
		t.Fatal("the StateChanged() channel is closed before any change, want it open")
	}
	k.runLine("submit a")
	if !isClosed(changed) || k.fsm.State().Job("a-1") == nil {
		t.Error("after a submit, the StateChanged() channel is open or the job is missing, want a closed channel and job a-1")
	}
	changed = k.fsm.StateChanged()
	k.fsm.Restore(state.New())
	if !isClosed(changed) || k.fsm.State().Job("a-1") != nil {
		t.Error("after Restore() of an empty state, the StateChanged() channel is open or job a-1 remains, want a closed channel and no job")
	}
}

func TestWatchJobFiresOnlyForWatchedJob(t *testing.T) {
	k := newScenario(t)
	absent := k.fsm.State().WatchJob("a-1")
	k.runLine("node n-a gpus=g0")
	k.runLine("submit a count=2")
	if !isClosed(absent) {
		t.Error("the WatchJob() channel of a job that did not exist is open after the job's submit, want it closed")
	}
	k.runLine("submit b")
	for _, c := range []struct {
		line string
		wake bool
	}{
		{"plan a-1 1 n-a//20000 n-a", true}, {"report n-a RUNNING a-1.e1.r0", true}, {"report n-a RUNNING a-1.e1.r0", false},
		{"stop b", false}, {"submit c", false}, {"report n-a RUNNING a-1.e1.r1", true}, {"lose n-a a-1.e1.r1", true}, {"stop a-1", true},
		{"report n-a STOPPED a-1.e1.r0", true}, {"report n-a STOPPED a-1.e1.r1", true}, {"nodestate n-a SILENT", false}, {"collect jobs=99999", true},
	} {
		watch := k.fsm.State().WatchJob("a-1")
		k.runLine(c.line)
		if isClosed(watch) != c.wake {
			t.Errorf("after command %q, WatchJob(a-1) fired = %t, want %t", c.line, !c.wake, c.wake)
		}
	}
	k.runLine("submit d")
	watch := k.fsm.State().WatchJob("d-1")
	k.fsm.Restore(state.New())
	if !isClosed(watch) {
		t.Error("the WatchJob() channel is open after Restore(), want it closed")
	}
}

// TestSnapshotRestoreNotifiesAllJobWatchers also checks that two state machines restored from the
// same state do not share their watches.
func TestSnapshotRestoreNotifiesAllJobWatchers(t *testing.T) {
	e := &pb.Entry{TimeMs: 1}
	for range 9000 {
		e.Commands = append(e.Commands, submitCommand(scriptLine{set: map[string]string{"generate": "g"}}))
	}
	f := New()
	f.Apply(1, e)
	s := f.State()
	other := New()
	other.Restore(s)
	for _, machine := range []*FSM{f, other} {
		first, last := machine.State().WatchJob("g-1"), machine.State().WatchJob("g-9000")
		machine.Apply(2, &pb.Entry{TimeMs: 2, Commands: []*pb.Command{commandBuilders["stop"](nil, parseScriptLine("stop g-1"))}})
		if !isClosed(first) || isClosed(last) {
			t.Errorf("after StopJob, WatchJob() fired = %t for the stopped job and %t for another job, want true and false",
				isClosed(first), isClosed(last))
		}
		machine.Restore(s)
		if !isClosed(last) {
			t.Error("the WatchJob() channel of an unchanged job is open after Restore(), want it closed")
		}
	}
}

// TestStateHashIsKeptOnlyForRecentLogIndexes checks that hashes are available only for the last
// hashHistoryLen applied entries.
func TestStateHashIsKeptOnlyForRecentLogIndexes(t *testing.T) {
	f := New()
	for i := range uint64(hashHistoryLen) {
		f.Apply(2*i+1, &pb.Entry{TimeMs: int64(i)})
	}
	for _, c := range []struct {
		index uint64
		known bool
	}{{2*hashHistoryLen - 1, true}, {2*hashHistoryLen - 2, false}, {hashHistoryLen + 1, true}, {hashHistoryLen - 1, false}, {1, false}, {9 * hashHistoryLen, false}} {
		if _, ok := f.HashAt(c.index); ok != c.known {
			t.Errorf("HashAt(%d) found a hash = %t, want %t", c.index, ok, c.known)
		}
	}
	f.Restore(state.New())
	if _, ok := f.HashAt(2*hashHistoryLen - 1); ok {
		t.Error("HashAt() found a hash from before Restore(), want none")
	}
}

// TestOutOfOrderLogEntryIsNotApplied checks that a repeated log index marks the state machine as
// diverged and changes nothing.
func TestOutOfOrderLogEntryIsNotApplied(t *testing.T) {
	f := New()
	f.Apply(5, &pb.Entry{TimeMs: 1})
	before := f.State()
	results := f.Apply(5, &pb.Entry{TimeMs: 1, Commands: []*pb.Command{submitCommand(parseScriptLine("submit a"))}})
	if err := f.Diverged(); !errors.Is(err, errDiverged) || !strings.Contains(err.Error(), "log entry 5 is out of order") {
		t.Errorf("Diverged() after a repeated log index = %v, want errDiverged with \"log entry 5 is out of order\"", err)
	}
	if f.State() != before || results[0].Fault.GetKind() != pb.ErrorKind_ERROR_KIND_INTERNAL {
		t.Errorf("Apply() of an out-of-order entry returned %v, want an internal error and an unchanged state", results)
	}
}

// TestCommittedStateIsImmutable checks that later log entries do not change a state that a reader
// already has.
func TestCommittedStateIsImmutable(t *testing.T) {
	k := scenarioFromFile(t, "gang")
	old := k.fsm.State()
	before := snapshotBytes(t, old)
	for _, line := range []string{"submit later", "plan later-1 1 n-a", "report n-a RUNNING later-1.e1.r0", "node n-a gpus=g1", "nodestate n-b SILENT", "collect jobs=99999"} {
		k.runLine(line)
	}
	if string(snapshotBytes(t, old)) != string(before) {
		t.Error("the snapshot of a committed state changed after later entries, want committed states to be immutable")
	}
}

// TestJobFailsAfterTooManyLostAttempts checks that a job that keeps losing its node eventually
// fails, although lost attempts do not count as retries.
func TestJobFailsAfterTooManyLostAttempts(t *testing.T) {
	k := newScenario(t)
	k.runLine("node n-a")
	k.runLine("submit a retries=3")
	for n := 1; n <= maxLostAttempts; n++ {
		if got := k.runLine(fmt.Sprintf("plan a-1 %d n-a", n)); !strings.Contains(got, "placed") {
			t.Fatalf("the plan for attempt %d returned %q, want the job placed", n, got)
		}
		if got := k.runLine(fmt.Sprintf("report n-a LOST a-1.e%d.r0", n)); got != "ok\n" {
			t.Fatalf("reporting attempt %d as lost returned %q, want ok", n, got)
		}
	}
	j := k.fsm.State().Job("a-1")
	if j.State != pb.JobState_JOB_STATE_FAILED || j.RetriesLeft != 3 || j.Reason != "rank 0: the node lost the task; 100 attempts were lost with their nodes" {
		t.Errorf("the job after 100 lost attempts is %v, want FAILED with 3 retries left and a reason that counts the lost attempts", j)
	}
	tasks := 0
	for epoch := uint64(1); epoch <= j.Epoch; epoch++ {
		for range k.fsm.State().JobTasks("a-1", epoch) {
			tasks++
		}
	}
	if tasks != state.RetainedTaskEpochs {
		t.Errorf("the state retains the tasks of %d attempts, want %d", tasks, state.RetainedTaskEpochs)
	}
	if n := len(k.fsm.State().JobEvents("a-1")); n != state.RetainedEvents {
		t.Errorf("JobEvents(a-1) returned %d events, want %d", n, state.RetainedEvents)
	}
}

// TestCommandsThatExceedStateSizeLimitsAreRejected covers the limits that are too large to reach in
// a testdata script.
func TestCommandsThatExceedStateSizeLimitsAreRejected(t *testing.T) {
	many := func(n int, make func(i int) *pb.Command) *pb.Entry {
		e := &pb.Entry{TimeMs: 1}
		for i := range n {
			e.Commands = append(e.Commands, make(i))
		}
		return e
	}
	for _, c := range []struct {
		name  string
		entry *pb.Entry
		want  string
	}{
		{"tokens", many(access.MaxJoinTokens+1, func(i int) *pb.Command {
			return commandBuilders["token"](nil, scriptLine{args: []string{fmt.Sprint("t", i)}, set: map[string]string{"role": "user", "expires": "99"}})
		}), "the cluster has reached the limit of 10000 join tokens"},
		{"gangs", many(1, func(int) *pb.Command {
			return &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: make([]*pb.GangPlacement, maxGangs+1)}}}
		}), "the plan has 10001 gangs; the limit is 10000"},
		{"spec", many(1, func(int) *pb.Command {
			s := submitCommand(parseScriptLine("submit a"))
			s.GetSubmitJob().Spec.Roles[0].Command = []string{strings.Repeat("x", maxSpecBytes)}
			return s
		}), "the job spec is 1048603 bytes long; the limit is 1048576"},
	} {
		results := New().Apply(1, c.entry)
		if f := results[len(results)-1].Fault; f.GetMessage() != c.want {
			t.Errorf("%s: Apply() returned the fault %v, want message %q", c.name, f, c.want)
		}
	}
}

func TestTruncateTextCutsAtRuneBoundary(t *testing.T) {
	for n := maxTextBytes - 4; n < maxTextBytes+4; n++ {
		text := strings.Repeat("x", n) + "é漢😀"
		got := truncateText(text)
		if len(got) > maxTextBytes || !strings.HasPrefix(text, got) || len(got) < min(len(text), maxTextBytes-3) {
			t.Errorf("truncateText() of %d bytes returned %d bytes, want a prefix cut at the last rune boundary within %d bytes",
				len(text), len(got), maxTextBytes)
		}
	}
	if got := truncateText("a\xffb"); got != "a?b" {
		t.Errorf("truncateText() of invalid UTF-8 = %q, want \"a?b\"", got)
	}
}

// TestPartiallyAppliedCommandIsRolledBack checks that a command that hits an internal error after
// its first write leaves the state unchanged. To cause the error, the test builds an impossible
// state: a pending job with a live attempt.
func TestPartiallyAppliedCommandIsRolledBack(t *testing.T) {
	r := state.NewRestorer()
	for _, rec := range []*pb.SnapshotRecord{
		{Record: &pb.SnapshotRecord_Job{Job: &pb.Job{Id: "a-1", Spec: &pb.JobSpec{Name: "a"}, State: pb.JobState_JOB_STATE_PENDING, Epoch: 1}}},
		{Record: &pb.SnapshotRecord_Attempt{Attempt: &pb.Attempt{JobId: "a-1", Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE, WorldSize: 1}}},
		{Record: &pb.SnapshotRecord_Task{Task: &pb.Task{Id: "a-1.e1.r0", JobId: "a-1", Epoch: 1, NodeId: "n-a", State: pb.TaskState_TASK_STATE_RUNNING}}},
		{Record: &pb.SnapshotRecord_Node{Node: &pb.Node{Id: "n-a", Name: "a", State: pb.NodeState_NODE_STATE_READY}}},
	} {
		if err := r.Add(rec); err != nil {
			t.Fatal(err)
		}
	}
	f := New()
	f.Restore(r.Finish(1, 1))
	before := f.State()
	results := f.Apply(2, &pb.Entry{TimeMs: 2, Commands: []*pb.Command{
		commandBuilders["report"](nil, parseScriptLine("report n-a SUCCEEDED a-1.e1.r0"))}})
	if got := results[0].Fault.GetMessage(); got != "job a-1 cannot change state from pending to succeeded" {
		t.Errorf("Apply() returned the fault message %q, want \"job a-1 cannot change state from pending to succeeded\"", got)
	}
	if f.State().Hash() != before.Hash() || f.State().Task("a-1.e1.r0").State != pb.TaskState_TASK_STATE_RUNNING {
		t.Error("the failed command changed the state hash or the task state, want a complete rollback")
	}
}

// TestOldFinishedServiceReplicasArePruned checks that a service whose replicas keep failing retains
// only the most recent ones.
func TestOldFinishedServiceReplicasArePruned(t *testing.T) {
	k := newScenario(t)
	k.runLine("init c-1")
	k.runLine("node n-a")
	k.runLine("submit chat replicas=1/1 ports=http retries=0")
	for n := range 3 * state.RetainedFinishedReplicas {
		k.runLine("replicas chat-1 1 start=1")
		k.runLine(fmt.Sprintf("plan chat-1_%d 1 n-a//20000+20001", n))
		if got := k.runLine(fmt.Sprintf("report n-a FAILED chat-1_%d.e1.r0 exit=1", n)); got != "ok\n" {
			t.Fatalf("reporting replica %d as failed returned %q, want ok", n, got)
		}
	}
	s := k.fsm.State()
	var kept []string
	for j := range s.Children("chat-1") {
		kept = append(kept, j.Id)
	}
	if len(kept) != state.RetainedFinishedReplicas || kept[0] != fmt.Sprintf("chat-1_%d", 2*state.RetainedFinishedReplicas) || s.Job("chat-1").Copies != 3*state.RetainedFinishedReplicas {
		t.Errorf("the state retains %d finished replicas %v, want the newest %d and an unchanged total replica count",
			len(kept), kept, state.RetainedFinishedReplicas)
	}
}
