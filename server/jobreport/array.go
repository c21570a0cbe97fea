package jobreport

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

const (
	maxExplainedPending = 50 // pending array jobs whose reason is fetched from the controller
	maxReasonGroups     = 20 // distinct reasons; array jobs with further reasons are only counted
	maxGroupsInSummary  = 2  // groups named in the summary
	maxIndexRangesShown = 8  // index ranges shown per group
	maxBlockersListed   = 3  // dependencies named in one reason
)

// reasonGroup is a set of array jobs with the same outcome and reason.
type reasonGroup struct {
	outcome, reason, remedy string
	indices                 []int32
}

func (g *reasonGroup) format() string {
	return fmt.Sprintf("%s %s %s: %s", humanize.PluralForm(len(g.indices), "index", "indices"), indices.From(g.indices).Text(maxIndexRangesShown), g.outcome, g.reason)
}

// reasonGroups lists groups in order of first appearance.
type reasonGroups []*reasonGroup

func (g *reasonGroups) add(n int32, outcome, reason, remedy string) {
	for _, known := range *g {
		if known.outcome == outcome && known.reason == reason {
			known.indices = append(known.indices, n)
			return
		}
	}
	if len(*g) < maxReasonGroups {
		*g = append(*g, &reasonGroup{outcome, reason, remedy, []int32{n}})
	}
}

// summarize describes the largest groups, largest first.
func (g reasonGroups) summarize() string {
	var parts []string
	left := append(reasonGroups(nil), g...)
	for len(left) > 0 && len(parts) < maxGroupsInSummary {
		largest := 0
		for i, one := range left {
			if len(one.indices) > len(left[largest].indices) {
				largest = i
			}
		}
		parts = append(parts, left[largest].format())
		left = append(left[:largest], left[largest+1:]...)
	}
	if len(left) > 0 {
		parts = append(parts, "more array jobs did not succeed for other reasons")
	}
	return strings.Join(parts, "; ")
}

// ExplainArray fills x with a summary of an array's jobs: how many are running, why others are
// pending, which failed and why, and which finished after diverging. waiting returns the reason why
// a job has not been placed.
func ExplainArray(st *state.State, array *pb.Job, tasks iter.Seq[*pb.Job], waiting func(*pb.Job) *pb.Explanation, x *pb.Explanation) {
	var waits, fails reasonGroups
	var failed, diverged []int32
	running, pending, asked := 0, 0, 0
	canContinue := false
	for c := range tasks {
		if state.IsJobFinished(c.State) && DivergenceProblem(c, st.Attempt(c.Id, c.Epoch), nil) != nil {
			diverged = append(diverged, c.ArrayIndex)
		}
		switch {
		case c.State == pb.JobState_JOB_STATE_SUCCEEDED:
		case state.IsJobFinished(c.State):
			failed = append(failed, c.ArrayIndex)
			canContinue = canContinue || continueHint(st, c) != ""
			fails.add(c.ArrayIndex, strings.ToLower(strings.TrimPrefix(c.State.String(), "JOB_STATE_")), withoutDependencyIndex(array, c, c.Reason), "")
		case c.State != pb.JobState_JOB_STATE_PENDING:
			running++
		default:
			pending++
			if len(c.BlockedBy) > 0 {
				waits.add(c.ArrayIndex, "pending", withoutDependencyIndex(array, c, DependencyWaitReason(c)),
					"to check the dependency, run: llmos why "+parentOrOwnID(st, c.BlockedBy[0]))
			} else if asked++; asked <= maxExplainedPending {
				reason := waiting(c)
				waits.add(c.ArrayIndex, "pending", reason.GetReason(), reason.GetRemedy())
			}
		}
	}
	x.FailedIndices = indices.From(failed).String()
	x.Details = append(x.Details, fmt.Sprintf("%s created: %d unfinished, %d succeeded, %d failed", humanize.Plural(array.Copies, "array job"), array.CopiesUnfinished,
		array.Copies-array.CopiesUnfinished-array.CopiesFailed, array.CopiesFailed))
	if limit := array.Spec.Array.Parallel; limit > 0 && array.CopiesUnfinished > 0 {
		x.Details = append(x.Details, fmt.Sprintf("at most %s can run at a time", humanize.Plural(limit, "array job")))
	}
	for _, g := range append(waits, fails...) {
		x.Details = append(x.Details, g.format())
	}
	x.Reason = array.Reason
	switch {
	case array.State == pb.JobState_JOB_STATE_STOPPING:
		x.Reason = fmt.Sprintf("the job array is stopping; %s unfinished", humanize.Plural(array.CopiesUnfinished, "array job"))
	case !state.IsJobFinished(array.State):
		x.Reason = fmt.Sprintf("%d of %d array jobs are unfinished", array.CopiesUnfinished, array.Copies)
		if running > 0 {
			x.Reason += fmt.Sprintf("; %d running", running)
		}
		if len(waits) > 0 {
			x.Reason += fmt.Sprintf("; %d pending: %s", pending, waits[0].reason)
			x.Remedy = waits[0].remedy
		}
	}
	if len(fails) > 0 {
		x.Reason += "; " + fails.summarize()
	}
	if len(fails) > 0 && state.IsJobFinished(array.State) {
		x.Remedy = "to rerun the unsuccessful array jobs, run: llmos run --again " + array.Id
		if canContinue {
			x.Remedy = "to continue the unsuccessful array jobs from their checkpoints, run: llmos run --continue " + array.Id
		}
	}
	if n := len(diverged); n > 0 {
		x.Reason += fmt.Sprintf("; %d of %s diverged (%s %s)", n, humanize.Plural(array.Copies, "run"),
			humanize.PluralForm(n, "index", "indices"), indices.From(diverged).Text(maxIndexRangesShown))
		x.Remedy = cmp.Or(x.Remedy, "to see the step at which each run diverged, run: llmos runs "+array.Id)
	}
}

// isArrayTask reports whether job is a member of an array.
func isArrayTask(st *state.State, job *pb.Job) bool {
	return job.Parent != "" && st.Job(job.Parent).GetSpec().GetArray() != nil
}

// countRunningArrayTasks returns the number of running jobs in an array, or 0 if the job is not an
// array.
func countRunningArrayTasks(st *state.State, array *pb.Job) (n int32) {
	if array.GetSpec().GetArray() == nil || state.IsJobFinished(array.State) {
		return 0
	}
	for range st.ActiveChildren(array.Id) {
		n++
	}
	return n
}

// DependencyWaitReason returns the pending reason of a job that is blocked by other jobs.
func DependencyWaitReason(job *pb.Job) string {
	if len(job.BlockedBy) == 1 && slices.Contains(jobspec.EnvironmentBuilds(job.Spec), job.BlockedBy[0]) {
		return "building the environment in job " + job.BlockedBy[0]
	}
	return "waiting for " + humanize.TruncatedList(job.BlockedBy, maxBlockersListed) + " to finish"
}

// withoutDependencyIndex replaces the ID of each per-index dependency of array job c in text with
// the ID of that dependency's array, so that array jobs share one reason and can be grouped. The ID
// stays a whole word, which the redaction of hidden jobs requires.
func withoutDependencyIndex(array, c *pb.Job, text string) string {
	for _, d := range array.Spec.After {
		if d.Each {
			text = strings.ReplaceAll(text, state.ChildJobID(d.Job, c.ArrayIndex), d.Job+" (same index)")
		}
	}
	return text
}

// parentOrOwnID returns the ID of a job's parent, or id itself if the job has no parent.
func parentOrOwnID(st *state.State, id string) string {
	if parent := st.Job(id).GetParent(); parent != "" {
		return parent
	}
	return id
}
