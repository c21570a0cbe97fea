package jobreport

import (
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestArrayJobExplanationSummarizesChildJobsByState uses an array job whose members are running,
// pending or failed for different reasons.
func TestArrayJobExplanationSummarizesChildJobsByState(t *testing.T) {
	x := state.Begin(state.New(), 1, 1)
	put := func(j *pb.Job) {
		j.SubmitIndex, j.SubmitOrdinal = 1, x.NextSubmitOrdinal()
		final := j.State
		if j.State = pb.JobState_JOB_STATE_PENDING; j.Spec.Array != nil {
			j.State = pb.JobState_JOB_STATE_RUNNING
		}
		if f := x.PutJob(state.CopyJob(j)); f != nil {
			t.Fatalf("PutJob() of a new job failed: %v", f)
		}
		if j.State = final; final != pb.JobState_JOB_STATE_PENDING {
			if f := x.PutJob(j); f != nil {
				t.Fatalf("PutJob() with the final state failed: %v", f)
			}
		}
	}
	array := &pb.Job{Id: "count-1", State: pb.JobState_JOB_STATE_RUNNING, Copies: 7, CopiesUnfinished: 4, CopiesFailed: 3,
		Spec: &pb.JobSpec{Name: "count", Array: &pb.ArraySpec{Count: 7}, After: []*pb.Dependency{{Job: "align-1", Each: true}}}}
	put(array)
	for n, c := range []*pb.Job{
		{State: pb.JobState_JOB_STATE_RUNNING},
		{State: pb.JobState_JOB_STATE_FAILED, Reason: "rank 0: exit 1"},
		{State: pb.JobState_JOB_STATE_PENDING, BlockedBy: []string{"align-1_2"}, Reason: "waiting for job align-1_2 to finish"},
		{State: pb.JobState_JOB_STATE_PENDING, BlockedBy: []string{"align-1_3"}, Reason: "waiting for job align-1_3 to finish"},
		{State: pb.JobState_JOB_STATE_CANCELLED, Reason: "dependency not met: job align-1_4 failed"},
		{State: pb.JobState_JOB_STATE_CANCELLED, Reason: "dependency not met: job align-1_5 failed"},
		{State: pb.JobState_JOB_STATE_PENDING},
	} {
		c.Id, c.Parent, c.ArrayIndex, c.Spec = state.ChildJobID("count-1", int32(n)), "count-1", int32(n), &pb.JobSpec{Name: "count"}
		put(c)
	}
	reason := &pb.Explanation{}
	st := x.Commit()
	ExplainArray(st, array, st.Children(array.Id), func(*pb.Job) *pb.Explanation { return &pb.Explanation{Reason: "needs 1 GPU"} }, reason)
	const want = "4 of 7 array jobs are unfinished; 1 running; 3 pending: waiting for align-1 (same index) to finish; " +
		"indices 4-5 cancelled: dependency not met: job align-1 (same index) failed; index 1 failed: rank 0: exit 1"
	if reason.Reason != want || reason.FailedIndices != "1,4-5" || reason.Details[2] != "index 6 pending: needs 1 GPU" {
		t.Errorf("ExplainArray() returned reason %q, failed indices %s and details %q\nwant reason %q, failed indices 1,4-5 and a detail for index 6", reason.Reason, reason.FailedIndices, reason.Details, want)
	}
}

func TestArrayExplanationCountsDivergedRuns(t *testing.T) {
	const succeeded = pb.JobState_JOB_STATE_SUCCEEDED
	array := &pb.Job{Id: "tune-1", State: succeeded, Reason: "all array jobs succeeded", Copies: 1000, Spec: &pb.JobSpec{Array: &pb.ArraySpec{Count: 1000}}}
	explain := func(diverged func(index int32) bool) *pb.Explanation {
		var runs []*pb.Job
		for i := range array.Copies {
			runs = append(runs, &pb.Job{Id: state.ChildJobID(array.Id, i), State: succeeded, ArrayIndex: i})
			if diverged(i) {
				runs[i].Metrics = &pb.MetricSummary{Metrics: []*pb.Metric{{Name: "loss", NonFinite: "NaN"}}}
			}
		}
		x := &pb.Explanation{}
		ExplainArray(state.New(), array, slices.Values(runs), nil, x)
		return x
	}
	const want = "all array jobs succeeded; 3 of 1000 runs diverged (indices 0-2)"
	if x := explain(func(i int32) bool { return i < 3 }); x.Reason != want || !strings.HasSuffix(x.Remedy, "llmos runs tune-1") || x.FailedIndices != "" {
		t.Errorf("ExplainArray() = %v, want the reason %q, a hint to list the runs and no failed indices", x, want)
	}
	if x := explain(func(i int32) bool { return i%5 < 2 }); !strings.Contains(x.Reason, "400 of 1000") || len(x.Reason) > 200 {
		t.Errorf("ExplainArray() returned the reason %q, want a short reason that counts 400 runs", x.Reason)
	}
}

func TestDivergenceHintNamesTheFlag(t *testing.T) {
	x := &pb.Explanation{}
	ExplainProblem(&pb.Job{State: pb.JobState_JOB_STATE_RUNNING}, &pb.Problem{Kind: pb.ProblemKind_PROBLEM_KIND_DIVERGED}, x)
	if !strings.Contains(x.Remedy, "--stop-on-divergence") {
		t.Errorf("ExplainProblem() returned the remedy %q, want the flag --stop-on-divergence", x.Remedy)
	}
}
