package main

import (
	"math/rand/v2"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func checkViolations(t *testing.T, got []string, wants ...string) {
	t.Helper()
	all := strings.Join(got, "\n")
	for _, want := range wants {
		if !strings.Contains(all, want) {
			t.Errorf("the checker did not report %q; it reported:\n%s", want, all)
		}
	}
	if len(got) != len(wants) {
		t.Errorf("the checker reported %d violations, want %d:\n%s", len(got), len(wants), all)
	}
}

// TestCheckerDetectsSchedulingViolations gives the checker job records that violate each scheduling
// guarantee, and expects every violation to be reported.
func TestCheckerDetectsSchedulingViolations(t *testing.T) {
	const ok, failed = pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_FAILED
	jobs := map[string]*pb.JobView{}
	put := func(id string, state pb.JobState, change func(*pb.Job)) {
		j := &pb.Job{Id: id, State: state, Epoch: 1, Spec: &pb.JobSpec{}, StartedMs: 50, FinishedMs: 100}
		change(j)
		jobs[id] = &pb.JobView{Job: j}
	}
	after := func(on string, kind pb.DependencyKind, startMS int64) func(*pb.Job) {
		return func(j *pb.Job) {
			j.Spec.After, j.StartedMs = []*pb.Dependency{{Job: on, Kind: kind}}, startMS
		}
	}
	put("good", ok, func(j *pb.Job) { j.Epoch, j.Preemptions = 2, 1 })
	put("bad", failed, func(*pb.Job) {})
	put("kept", ok, func(j *pb.Job) { j.Claim = &pb.Claim{} })
	put("gone", ok, func(j *pb.Job) { j.Preemptions = 1 })
	put("array", ok, func(j *pb.Job) { j.Spec.Array, j.CopiesUnfinished = &pb.ArraySpec{Count: 2}, 1 })
	put("array_0", ok, func(j *pb.Job) { j.Parent, j.FinishedMs = "array", 120 })
	put("early", ok, after("good", pb.DependencyKind_DEPENDENCY_KIND_OK, 100))
	put("clock", ok, after("good", pb.DependencyKind_DEPENDENCY_KIND_ANY, 90))
	put("unmet", ok, after("bad", pb.DependencyKind_DEPENDENCY_KIND_OK, 100))
	put("fine", ok, after("bad", pb.DependencyKind_DEPENDENCY_KIND_FAILED, 100))
	lines := []journalEntry{{kind: "start", job: "good"}, {kind: "start", job: "early"}, {kind: "end", job: "good"},
		{kind: "start", job: "clock"}, {kind: "start", job: "unmet"}, {kind: "start", job: "fine"}, {kind: "start", job: "good", epoch: "1"}}
	r := &report{}
	checkViolations(t, (&checker{}).checkScheduling(jobs, lines, r), "finished job kept still has the capacity claim", "gone was evicted 1 times",
		"array array finished with 1 unfinished array jobs", "array array finished before its array job array_0", "early started (task journal line 2) before its dependency good",
		"clock started 10 ms before its dependency good", "unmet ran although its dependency (DEPENDENCY_KIND_OK) on job bad, which is")
	if r.Preemptions != 2 || r.Dependents != 4 || r.Copies != 1 {
		t.Errorf("checkScheduling() filled the report %+v, want 2 preemptions, 4 dependent jobs and 1 array member", r)
	}
	firm := &pb.JobView{Job: &pb.Job{Spec: &pb.JobSpec{NoPreempt: true}}, Events: []*pb.Event{
		{Kind: "job.preempted", Message: "attempt 1 is stopped because a node is drained or reserved"},
		{Kind: "job.preempted", Message: "attempt 2 is preempted by a higher-priority job"}}}
	checkViolations(t, checkNoPreempt("firm", firm), "firm was preempted, want no preemption: attempt 2")
}

// TestObserverDetectsExceededQuotaAndParallelismLimits checks that the observer reports forbidden
// states, such as an array job above its parallelism limit or a queue above its quota.
func TestObserverDetectsExceededQuotaAndParallelismLimits(t *testing.T) {
	array := &pb.JobView{Job: &pb.Job{Id: "a", Spec: &pb.JobSpec{Array: &pb.ArraySpec{Count: 9, Parallel: 1}}}}
	copied := &pb.JobView{Job: &pb.Job{Parent: "a", State: pb.JobState_JOB_STATE_RUNNING}}
	checkViolations(t, checkArrayParallelism([]*pb.JobView{array, copied}))
	checkViolations(t, checkArrayParallelism([]*pb.JobView{array, copied, copied}), "array a runs 2 array jobs at a time, want at most 1")
	held := func(milli int64) []*pb.QueueView {
		return []*pb.QueueView{{Queue: &pb.Queue{Name: "q", Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: 2000, Borrow: 1000}}},
			Used: []*pb.QuotaLimit{{Resource: "gpu", Nominal: milli}}}}
	}
	checkViolations(t, checkQuotas(held(3000)))
	checkViolations(t, checkQuotas(held(3001)), "queue q has 3001 of gpu allocated, want at most its quota 2000 plus its borrowing limit 1000")
}

// TestGeneratedJobsFitEmptyCluster checks that every generated job can start on an idle cluster. A
// chaos run that never finishes then indicates a bug in llmos and not in the workload.
func TestGeneratedJobsFitEmptyCluster(t *testing.T) {
	quota := map[string]int64{"": agents * maxGangSize * 1000}
	nominal := map[string]int64{"": agents * maxGangSize * 1000}
	for _, q := range queueTree(-1, 1) {
		quota[q.Name], nominal[q.Name] = q.Limits[0].Nominal+q.Limits[0].Borrow, q.Limits[0].Nominal
	}
	l := &workload{self: "self", dir: "dir"}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		spec := l.randomSpec(rng, "before")
		least := spec.Roles[0].Count
		if m := spec.Roles[0].CountMin; m > 0 {
			least = m
		}
		need, bound := int64(least)*int64(spec.Roles[0].Resources.Gpus)*1000, quota[spec.Queue]
		if spec.NoPreempt {
			bound = nominal[spec.Queue]
		}
		if bound == 0 || need > bound {
			t.Fatalf("randomSpec() chose queue %q with a limit of %d for a job that needs %d, want a job that fits: %v", spec.Queue, bound, need, spec)
		}
	}
}

// TestCheckerDetectsHostFailureViolations gives the checker records that violate each guarantee
// about host failures, and expects every violation to be reported.
func TestCheckerDetectsHostFailureViolations(t *testing.T) {
	const ok, failed = pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_FAILED
	jobs := map[string]*pb.JobView{}
	l := &workload{}
	put := func(id string, state pb.JobState, code, reason, ends string) {
		role := &pb.RoleSpec{Command: []string{"chaos", "task", "dir", "10", code}}
		jobs[id] = &pb.JobView{Job: &pb.Job{Id: id, RequestId: "r-" + id, State: state, Reason: reason, Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{role}}}}
		l.history = append(l.history, op{kind: "submit", request: "r-" + id, job: id, wantFailure: ends})
	}
	put("good", ok, "0", "", "")
	put("program", failed, "7", "rank 0 exited with code 7", "")
	put("held", failed, "0", "rank 0 was killed by signal 9 (OOM killed: 64 MiB limit)", "OOM killed: 64 MiB limit")
	put("neighbour", failed, "0", "rank 0 was killed by signal 9 (OOM killed: 32 MiB limit)", "")
	put("free", ok, "0", "", "OOM killed: 64 MiB limit")
	lines := []journalEntry{{kind: "start", job: "good", epoch: "1", rank: "0", extra: "devices= groups=cpu+memory"}, {kind: "end", job: "good", extra: "ok"},
		{kind: "start", job: "free", epoch: "1", rank: "0", extra: "devices= groups=cpu"}}
	checkViolations(t, (&checker{load: l}).checkResourceFaults(jobs, lines), "neighbour failed although its command exits with code 0, want no failure: rank 0 was killed by signal 9",
		`free is JOB_STATE_SUCCEEDED with reason "", want it failed with "OOM killed: 64 MiB limit"`, `free epoch 1 rank 0 was in the cgroups "cpu", want the first task's cgroups "cpu+memory"`)
}
