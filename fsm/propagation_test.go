package fsm

import (
	"bytes"
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// applyUntilPropagated applies empty entries until no propagation is pending, and returns the
// number of entries. Before the second entry, it restores the state machine from a snapshot.
func applyUntilPropagated(t *testing.T, k *scenario) (entries int) {
	t.Helper()
	for k.fsm.State().HasPendingPropagation() {
		if entries++; entries > 100 {
			t.Fatal("HasPendingPropagation() = true after 100 empty entries, want false")
		}
		if entries == 2 {
			s, err := ReadSnapshot(bytes.NewReader(snapshotBytes(t, k.fsm.State())))
			if err != nil {
				t.Fatal(err)
			}
			k.fsm.Restore(s)
		}
		k.index++
		k.fsm.Apply(k.index, &pb.Entry{TimeMs: k.timeMS})
	}
	if err := state.CheckInvariants(k.fsm.State()); err != nil {
		t.Error(err)
	}
	return entries
}

func countJobsByState(s *state.State) map[pb.JobState]int {
	out := map[pb.JobState]int{}
	for j := range s.Jobs() {
		out[j.State]++
	}
	return out
}

// submitJobs submits n jobs in one log entry.
func (t *scenario) submitJobs(n int, set func(i int) map[string]string) {
	e := &pb.Entry{TimeMs: t.timeMS}
	for i := range n {
		e.Commands = append(e.Commands, submitCommand(scriptLine{set: set(i)}))
	}
	t.index++
	t.fsm.Apply(t.index, e)
}

// TestDependencyChainIsCanceledInBoundedBatches checks that each log entry cancels a limited number
// of the jobs in a long dependency chain.
func TestDependencyChainIsCanceledInBoundedBatches(t *testing.T) {
	k := newScenario(t)
	const length = 3*maxPropagationsPerEntry + 10
	k.submitJobs(length, func(i int) map[string]string {
		set := map[string]string{"generate": "x"}
		if i > 0 {
			set["after"] = fmt.Sprintf("x-%d", i)
		}
		return set
	})
	k.runLine("stop x-1")
	s := k.fsm.State()
	if got := countJobsByState(s); got[pb.JobState_JOB_STATE_CANCELLED] != maxPropagationsPerEntry+1 || !s.HasPendingPropagation() {
		t.Errorf("job counts by state after one entry = %v, want %d canceled jobs and a pending propagation",
			got, maxPropagationsPerEntry+1)
	}
	for range 3 { // garbage collection must keep jobs whose dependents are not yet updated
		k.timeMS++
		k.runLine("collect jobs=99999")
	}
	k.submitJobs(1, func(int) map[string]string {
		return map[string]string{"generate": "y", "after": fmt.Sprintf("x-%d", length)}
	})
	entries := applyUntilPropagated(t, k)
	if got := countJobsByState(k.fsm.State()); got[pb.JobState_JOB_STATE_PENDING] != 0 {
		t.Errorf("after %d more entries, job counts by state = %v, want no pending jobs", entries, got)
	}
}

// TestDependentJobsAreUnblockedInBoundedBatches checks that when a job with many dependents
// succeeds, each log entry updates a limited number of them.
func TestDependentJobsAreUnblockedInBoundedBatches(t *testing.T) {
	k := newScenario(t)
	const n = 2*maxPropagationsPerEntry + 500
	k.runLine("node n-a")
	k.runLine("submit first")
	k.submitJobs(n, func(int) map[string]string { return map[string]string{"generate": "w", "after": "first"} })
	k.runLine("plan first-1 1 n-a")
	k.runLine("report n-a SUCCEEDED first-1.e1.r0")
	k.runLine("collect jobs=99999")
	if k.fsm.State().Job("first-1") == nil {
		t.Error("garbage collection removed job first-1 before its dependents were unblocked, want the job kept")
	}
	if entries := applyUntilPropagated(t, k); entries < 1 {
		t.Errorf("unblocking the dependent jobs took %d more entries, want at least 1", entries)
	}
	for j := range k.fsm.State().Jobs() {
		if len(j.BlockedBy) > 0 || j.Epoch == 0 && j.ReadyMs == 0 {
			t.Fatalf("job %v is still blocked after propagation, want it ready", j)
		}
	}
}

// TestLargestArrayJobIsStoppedInBoundedBatches creates an array job of the maximum size in one
// command. Stopping it must take several log entries, and garbage collection must remove all its
// child jobs.
func TestLargestArrayJobIsStoppedInBoundedBatches(t *testing.T) {
	k := newScenario(t)
	k.submitJobs(1, func(int) map[string]string {
		return map[string]string{"generate": "a", "array": fmt.Sprint(maxArraySize)}
	})
	if n := k.fsm.State().QueueCount(state.DefaultQueue); n.Pending != maxArraySize || n.Parents != 1 {
		t.Fatalf("QueueCount() after submitting the array = %v, want %d pending jobs and 1 parent", n, maxArraySize)
	}
	k.index++
	k.fsm.Apply(k.index, &pb.Entry{TimeMs: k.timeMS, Commands: []*pb.Command{commandBuilders["stop"](nil, parseScriptLine("stop a-1 reason=enough"))}})
	if entries := applyUntilPropagated(t, k); entries != maxArraySize/maxPropagationsPerEntry-1 {
		t.Errorf("stopping the array took %d more entries, want %d", entries, maxArraySize/maxPropagationsPerEntry-1)
	}
	j := k.fsm.State().Job("a-1")
	if j.State != pb.JobState_JOB_STATE_CANCELLED || j.CopiesFailed != maxArraySize || j.Reason != "stopped: enough" {
		t.Errorf("the stopped array is %v, want CANCELLED with %d failed array jobs and the reason \"stopped: enough\"", j, maxArraySize)
	}
	for range maxArraySize/defaultCollectLimit + 1 {
		k.index++
		k.fsm.Apply(k.index, &pb.Entry{TimeMs: k.timeMS, Commands: []*pb.Command{commandBuilders["collect"](nil, parseScriptLine("collect jobs=99999"))}})
	}
	if n := k.fsm.State().JobCount(); n != 0 {
		t.Errorf("JobCount() after garbage collection = %d, want 0", n)
	}
}

// TestOversizedArrayJobIsRejected checks the limits on how much state one array job can occupy.
func TestOversizedArrayJobIsRejected(t *testing.T) {
	k := newScenario(t)
	submit := func(count int32, bytes, after int) string {
		c := submitCommand(scriptLine{set: map[string]string{"generate": "a", "array": fmt.Sprint(count)}})
		spec := c.GetSubmitJob().Spec
		spec.Roles[0].Command = []string{string(make([]byte, bytes))}
		for i := range after {
			spec.After = append(spec.After, &pb.Dependency{Job: fmt.Sprint("x", i)})
		}
		return k.applyCommands([]*pb.Command{c})
	}
	if got := submit(10_000, 7000, 0); got != "INVALID array.count: the specs of the array jobs would total 70300000 bytes; the limit is 67108864 "+
		"(hint: make the job spec smaller, or use fewer array indices)\n" {
		t.Errorf("submitting an array with oversized specs returned %q, want INVALID array.count with the size limit", got)
	}
	if got := submit(10_000, 1, 11); got != "INVALID after: too many dependencies: 10000 array jobs with 11 dependencies each "+
		"(hint: make a single job depend on the other jobs, and make the array depend on that job)\n" {
		t.Errorf("submitting 10000 array jobs with 11 dependencies each returned %q, want INVALID with \"too many dependencies\"", got)
	}
	if got := submit(1, 1, maxDependencies+1); got != "INVALID after: the job has 65 dependencies; the limit is 64\n" {
		t.Errorf("submitting a job with 65 dependencies returned %q, want INVALID with the limit of 64", got)
	}
}

// TestRepeatedlyResizedJobKeepsOnlyRecentAttempts checks that a job can be resized any number of
// times while the state keeps only its recent attempts.
func TestRepeatedlyResizedJobKeepsOnlyRecentAttempts(t *testing.T) {
	k := newScenario(t)
	k.runLine("node n-a")
	k.runLine("submit a min=1 count=2")
	apply := func(line string) {
		w := parseScriptLine(line)
		k.index++
		if r := k.fsm.Apply(k.index, &pb.Entry{TimeMs: k.timeMS, Commands: []*pb.Command{commandBuilders[w.verb](k, w)}})[0]; r.Fault != nil {
			t.Fatalf("Apply(%s) returned the fault %v, want success", w.verb, r.Fault)
		}
	}
	const attempts = state.RetainedAttempts + 10
	for n := 1; n <= attempts; n++ {
		apply(fmt.Sprintf("plan a-1 %d n-a counts=1", n))
		apply(fmt.Sprintf("plan evict a-1 %d RESIZE", n))
		apply(fmt.Sprintf("report n-a STOPPED a-1.e%d.r0", n))
	}
	s := k.fsm.State()
	kept := 0
	for range s.Attempts("a-1") {
		kept++
	}
	if j := s.Job("a-1"); j.Resizes != attempts || j.Epoch != attempts || kept != state.RetainedAttempts {
		t.Errorf("the state retains %d attempts of job %v, want %d retained attempts after %d resizes",
			kept, j, state.RetainedAttempts, attempts)
	}
	if err := state.CheckInvariants(s); err != nil {
		t.Error(err)
	}
}
