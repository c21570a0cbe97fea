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

func closed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// TestChangeNotificationFiresOnApplyAndSnapshotRestore also checks that the new state is visible by the time the
// channel is closed.
func TestChangeNotificationFiresOnApplyAndSnapshotRestore(t *testing.T) {
	k := newTalk(t)
	changed := k.fsm.StateChanged()
	if closed(changed) {
		t.Fatal("closed before anything changed")
	}
	k.line("submit a")
	if !closed(changed) || k.fsm.State().Job("a-1") == nil {
		t.Error("an entry did not wake")
	}
	changed = k.fsm.StateChanged()
	k.fsm.Restore(state.New())
	if !closed(changed) || k.fsm.State().Job("a-1") != nil {
		t.Error("a restore did not wake")
	}
}

func TestWatchJobFiresOnlyForWatchedJob(t *testing.T) {
	k := newTalk(t)
	absent := k.fsm.State().WatchJob("a-1")
	k.line("node n-a gpus=g0")
	k.line("submit a count=2")
	if !closed(absent) {
		t.Error("the watch of a job to come did not wake")
	}
	k.line("submit b")
	for _, c := range []struct {
		line string
		wake bool
	}{
		{"plan a-1 1 n-a//20000 n-a", true}, {"report n-a RUNNING a-1.e1.r0", true}, {"report n-a RUNNING a-1.e1.r0", false},
		{"stop b", false}, {"submit c", false}, {"report n-a RUNNING a-1.e1.r1", true}, {"lose n-a a-1.e1.r1", true}, {"stop a-1", true},
		{"report n-a STOPPED a-1.e1.r0", true}, {"report n-a STOPPED a-1.e1.r1", true}, {"nodestate n-a SILENT", false}, {"collect jobs=99999", true},
	} {
		watch := k.fsm.State().WatchJob("a-1")
		k.line(c.line)
		if closed(watch) != c.wake {
			t.Errorf("%s: woke=%t", c.line, !c.wake)
		}
	}
	k.line("submit d")
	watch := k.fsm.State().WatchJob("d-1")
	k.fsm.Restore(state.New())
	if !closed(watch) {
		t.Error("a restore did not wake the watch of a job")
	}
}

// TestSnapshotRestoreNotifiesAllJobWatchers also checks that two state machines restored from the same state do
// not share their watches.
func TestSnapshotRestoreNotifiesAllJobWatchers(t *testing.T) {
	e := &pb.Entry{TimeMs: 1}
	for range 9000 {
		e.Commands = append(e.Commands, submitCommand(words{set: map[string]string{"generate": "g"}}))
	}
	f := New()
	f.Apply(1, e)
	s := f.State()
	other := New()
	other.Restore(s)
	for _, machine := range []*FSM{f, other} {
		first, last := machine.State().WatchJob("g-1"), machine.State().WatchJob("g-9000")
		machine.Apply(2, &pb.Entry{TimeMs: 2, Commands: []*pb.Command{commands["stop"](nil, parseWords("stop g-1"))}})
		if !closed(first) || closed(last) {
			t.Errorf("a stop woke the job %t and another one %t", closed(first), closed(last))
		}
		machine.Restore(s)
		if !closed(last) {
			t.Error("a restore did not wake")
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
			t.Errorf("index %d: known=%t", c.index, ok)
		}
	}
	f.Restore(state.New())
	if _, ok := f.HashAt(2*hashHistoryLen - 1); ok {
		t.Error("a restore kept the hashes of before")
	}
}

// TestOutOfOrderLogEntryIsNotApplied checks that a repeated log index marks the state machine as
// diverged and changes nothing.
func TestOutOfOrderLogEntryIsNotApplied(t *testing.T) {
	f := New()
	f.Apply(5, &pb.Entry{TimeMs: 1})
	before := f.State()
	results := f.Apply(5, &pb.Entry{TimeMs: 1, Commands: []*pb.Command{submitCommand(parseWords("submit a"))}})
	if err := f.Diverged(); !errors.Is(err, errDiverged) || !strings.Contains(err.Error(), "log entry 5 is out of order") {
		t.Errorf("diverged: %v", err)
	}
	if f.State() != before || results[0].Fault.GetKind() != pb.ErrorKind_ERROR_KIND_INTERNAL {
		t.Errorf("it was applied: %v", results)
	}
}

// TestCommittedStateIsImmutable checks that later log entries do not change a state that a reader
// already has.
func TestCommittedStateIsImmutable(t *testing.T) {
	k := told(t, "gang")
	old := k.fsm.State()
	before := written(t, old)
	for _, line := range []string{"submit later", "plan later-1 1 n-a", "report n-a RUNNING later-1.e1.r0", "node n-a gpus=g1", "nodestate n-b SILENT", "collect jobs=99999"} {
		k.line(line)
	}
	if string(written(t, old)) != string(before) {
		t.Error("a later entry changed a state that was committed before")
	}
}

// TestJobFailsAfterTooManyLostAttempts checks that a job that keeps losing its node eventually
// fails, although lost attempts do not count as retries.
func TestJobFailsAfterTooManyLostAttempts(t *testing.T) {
	k := newTalk(t)
	k.line("node n-a")
	k.line("submit a retries=3")
	for n := 1; n <= maxLostAttempts; n++ {
		if got := k.line(fmt.Sprintf("plan a-1 %d n-a", n)); !strings.Contains(got, "placed") {
			t.Fatal(got)
		}
		if got := k.line(fmt.Sprintf("report n-a LOST a-1.e%d.r0", n)); got != "ok\n" {
			t.Fatal(got)
		}
	}
	j := k.fsm.State().Job("a-1")
	if j.State != pb.JobState_JOB_STATE_FAILED || j.RetriesLeft != 3 || j.Reason != "rank 0: the node lost the task; 100 attempts were lost with their nodes" {
		t.Errorf("%v", j)
	}
	tasks := 0
	for epoch := uint64(1); epoch <= j.Epoch; epoch++ {
		for range k.fsm.State().JobTasks("a-1", epoch) {
			tasks++
		}
	}
	if tasks != state.RetainedTaskEpochs {
		t.Errorf("%d attempts keep their tasks, want %d", tasks, state.RetainedTaskEpochs)
	}
	if n := len(k.fsm.State().JobEvents("a-1")); n != state.RetainedEvents {
		t.Errorf("%d events are kept, want %d", n, state.RetainedEvents)
	}
}

// TestCommandsThatExceedStateSizeLimitsAreRejected covers the limits that are too large to reach in a
// testdata script.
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
			return commands["token"](nil, words{args: []string{fmt.Sprint("t", i)}, set: map[string]string{"role": "user", "expires": "99"}})
		}), "the cluster has reached the limit of 10000 join tokens"},
		{"gangs", many(1, func(int) *pb.Command {
			return &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: make([]*pb.GangPlacement, maxGangs+1)}}}
		}), "the plan has 10001 gangs; the limit is 10000"},
		{"spec", many(1, func(int) *pb.Command {
			s := submitCommand(parseWords("submit a"))
			s.GetSubmitJob().Spec.Roles[0].Command = []string{strings.Repeat("x", maxSpecBytes)}
			return s
		}), "the job spec is 1048603 bytes long; the limit is 1048576"},
	} {
		results := New().Apply(1, c.entry)
		if f := results[len(results)-1].Fault; f.GetMessage() != c.want {
			t.Errorf("%s: %v", c.name, f)
		}
	}
}

func TestTruncateTextCutsAtRuneBoundary(t *testing.T) {
	for n := maxTextBytes - 4; n < maxTextBytes+4; n++ {
		text := strings.Repeat("x", n) + "é漢😀"
		got := truncateText(text)
		if len(got) > maxTextBytes || !strings.HasPrefix(text, got) || len(got) < min(len(text), maxTextBytes-3) {
			t.Errorf("%d bytes became %d", len(text), len(got))
		}
	}
	if got := truncateText("a\xffb"); got != "a?b" {
		t.Errorf("%q", got)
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
		commands["report"](nil, parseWords("report n-a SUCCEEDED a-1.e1.r0"))}})
	if got := results[0].Fault.GetMessage(); got != "job a-1 cannot change state from pending to succeeded" {
		t.Errorf("the fault says %q", got)
	}
	if f.State().Hash() != before.Hash() || f.State().Task("a-1.e1.r0").State != pb.TaskState_TASK_STATE_RUNNING {
		t.Error("the command was left half done")
	}
}

// TestOldFinishedServiceReplicasArePruned checks that a service whose replicas keep failing retains only
// the most recent ones.
func TestOldFinishedServiceReplicasArePruned(t *testing.T) {
	k := newTalk(t)
	k.line("init c-1")
	k.line("node n-a")
	k.line("submit chat replicas=1/1 ports=http retries=0")
	for n := range 3 * retainedFinishedReplicas {
		k.line("replicas chat-1 1 start=1")
		k.line(fmt.Sprintf("plan chat-1_%d 1 n-a//20000", n))
		if got := k.line(fmt.Sprintf("report n-a FAILED chat-1_%d.e1.r0 exit=1", n)); got != "ok\n" {
			t.Fatal(got)
		}
	}
	s := k.fsm.State()
	var kept []string
	for j := range s.Children("chat-1") {
		kept = append(kept, j.Id)
	}
	if len(kept) != retainedFinishedReplicas || kept[0] != fmt.Sprintf("chat-1_%d", 2*retainedFinishedReplicas) || s.Job("chat-1").Copies != 3*retainedFinishedReplicas {
		t.Errorf("%d are kept: %v", len(kept), kept)
	}
}
