package main

import (
	"fmt"
	"sort"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// checkScheduling verifies the scheduler's guarantees for every job. All jobs must have finished.
func (c *checker) checkScheduling(jobs map[string]*pb.JobView, lines []journalEntry, r *report) []string {
	var out []string
	for id, view := range jobs {
		job := view.Job
		r.Preemptions += int(job.Preemptions)
		r.Resizes += int(job.Resizes)
		if job.Parent != "" {
			r.Copies++
		}
		if job.Claim != nil {
			out = append(out, fmt.Sprintf("finished job %s still has the capacity claim %v, want none", id, job.Claim))
		}
		evictions := job.Preemptions + job.Resizes
		if job.State != pb.JobState_JOB_STATE_CANCELLED && job.Epoch > 0 && job.Epoch <= uint64(evictions) {
			out = append(out, fmt.Sprintf("job %s was evicted %d times and is %v in epoch %d, want a new attempt after each eviction", id, evictions, job.State, job.Epoch))
		}
		if job.Spec.Array != nil && job.CopiesUnfinished != 0 {
			out = append(out, fmt.Sprintf("array %s finished with %d unfinished array jobs, want 0", id, job.CopiesUnfinished))
		}
		if parent := jobs[job.Parent]; job.Parent != "" && parent != nil && parent.Job.FinishedMs < job.FinishedMs {
			out = append(out, fmt.Sprintf("array %s finished before its array job %s, want the array to finish last", job.Parent, id))
		}
	}
	out = append(out, checkDependencies(jobs, lines, r)...)
	sort.Strings(out)
	return out
}

// checkDependencies verifies that no job started before its dependencies ended, according to both
// the task journal and the job timestamps. It also verifies that no job ran with an unmet
// condition.
func checkDependencies(jobs map[string]*pb.JobView, lines []journalEntry, r *report) (out []string) {
	first, last := map[string]int{}, map[string]int{}
	for i, l := range lines {
		if _, seen := first[l.job]; !seen && l.kind == "start" {
			first[l.job] = i
		}
		// A paused or partitioned node can run a replaced attempt until the node reconnects.
		if epoch, err := strconv.ParseUint(l.epoch, 10, 64); err != nil || epoch >= jobs[l.job].GetJob().GetEpoch() {
			last[l.job] = i
		}
	}
	for id, view := range jobs {
		for _, d := range view.Job.Spec.After {
			r.Dependents++
			before := jobs[d.Job]
			if before == nil {
				out = append(out, fmt.Sprintf("job %s depends on the unknown job %s, want an existing job", id, d.Job))
				continue
			}
			start, ran := first[id]
			if !ran {
				continue
			}
			if !dependencyMet(d.Kind, before.Job.State) {
				out = append(out, fmt.Sprintf("job %s ran although its dependency (%v) on job %s, which is %v, is unmet, want it not to start", id, d.Kind, d.Job, before.Job.State))
			}
			if end, wrote := last[d.Job]; wrote && start < end && before.Job.State == pb.JobState_JOB_STATE_SUCCEEDED {
				out = append(out, fmt.Sprintf("job %s started (task journal line %d) before its dependency %s finished (line %d), want it to start afterward", id, start+1, d.Job, end+1))
			}
			if view.Job.StartedMs != 0 && view.Job.StartedMs < before.Job.FinishedMs {
				out = append(out, fmt.Sprintf("job %s started %d ms before its dependency %s finished, want it to start afterward", id, before.Job.FinishedMs-view.Job.StartedMs, d.Job))
			}
		}
	}
	return out
}

func dependencyMet(kind pb.DependencyKind, end pb.JobState) bool {
	switch kind {
	case pb.DependencyKind_DEPENDENCY_KIND_ANY:
		return true
	case pb.DependencyKind_DEPENDENCY_KIND_FAILED:
		return end == pb.JobState_JOB_STATE_FAILED || end == pb.JobState_JOB_STATE_CANCELLED
	}
	return end == pb.JobState_JOB_STATE_SUCCEEDED
}

// checkNoPreempt verifies that a job with NoPreempt was not preempted for another job. Preemption
// by a drain or reservation is allowed.
func checkNoPreempt(id string, view *pb.JobView) (out []string) {
	for _, e := range view.Events {
		if e.Kind == "job.preempted" && view.Job.Spec.NoPreempt && !strings.Contains(e.Message, "drained or reserved") {
			out = append(out, fmt.Sprintf("non-preemptible job %s was preempted, want no preemption: %s", id, e.Message))
		}
	}
	return out
}
