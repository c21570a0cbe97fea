package controller

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxBlockersShown is the maximum number of dependencies named in a pending reason.
const maxBlockersShown = 3

// Explain returns the reason that a job is not running or not progressing, with a remedy, details
// and the expected start time. The reason is a sentence without a final period. For a service,
// Explain describes the service's status. The result is nil if the job does not exist, has finished
// or is running normally.
func (c *Controller) Explain(jobID string) *pb.Explanation {
	j := c.st.Job(jobID)
	if j == nil {
		return nil
	}
	if x := c.explainRun(j); x != nil {
		return x
	}
	switch {
	case state.IsService(j):
		return c.explainService(j)
	case j.State == pb.JobState_JOB_STATE_RUNNING:
		x := cmp.Or(c.explainFailingFetch(j), c.explainStartBarrier(j), c.liveness.Explain(c.st, j, c.now), c.explainFailingService(j))
		if e := c.view.jobs[j.Id]; x == nil && e != nil {
			x = e.hang.Explain(j)
		}
		return cmp.Or(x, c.explainFailedSave(j))
	case j.State != pb.JobState_JOB_STATE_PENDING:
		return nil
	case len(j.BlockedBy) == 0 && state.IsJobHeld(c.st, j):
		return state.ExplainHold(c.st, j)
	}
	if c.st.Cluster().GetPaused() {
		return &pb.Explanation{Reason: "scheduling is paused, because the cluster was restored from a backup", Remedy: "to resume scheduling, run: llmos resume"}
	}
	if len(j.BlockedBy) > 0 {
		return c.explainBlocked(j)
	}
	if r := c.planning.backoffs[jobID]; r != nil && r.until > c.now {
		return &pb.Explanation{Reason: "the job's placement was rejected: " + r.reason, Remedy: fmt.Sprintf("the scheduler retries within %s", maxPlacementBackoff)}
	}
	if j.RetryMs > c.wallClockMS() && (j.Epoch == 0 || j.RetryMs == j.Spec.StartAfterMs) {
		return &pb.Explanation{Reason: "the job may not start before " + time.UnixMilli(j.RetryMs).UTC().Format("2006-01-02 15:04:05 UTC"),
			Remedy: "no action is needed", ExpectedStartMs: j.RetryMs}
	}
	if j.RetryMs > c.wallClockMS() && c.st.Attempt(j.Id, j.Epoch).GetEviction() == pb.EvictionKind_EVICTION_KIND_REQUEUE {
		return &pb.Explanation{Reason: "the job was just requeued", Remedy: "no action is needed", ExpectedStartMs: j.RetryMs}
	}
	if wait := j.RetryMs - c.wallClockMS(); wait > 0 {
		return &pb.Explanation{Reason: fmt.Sprintf("%d consecutive attempts made no progress; cause of the last failure: %s", j.Fruitless, c.st.Attempt(j.Id, j.Epoch).GetCause()),
			Remedy: "the next attempt starts in " + (time.Duration(wait) * time.Millisecond).Round(time.Second).String(), ExpectedStartMs: j.RetryMs}
	}
	if x := cmp.Or(c.explainImageImport(j), c.explainWaitForFiles(j), c.explainWaitForVolume(j)); x != nil {
		return x
	}
	if x := c.explainUnreachableResume(j); x != nil {
		return x
	}
	if w := c.checkpointWaitFor(j); w != nil {
		return w.explain(c.wallClockMS())
	}
	if c.syncView(); c.planning.blockedKinds.skipped[jobID] {
		c.planning.passNeeded = true
		c.planning.idlePasses.isUserWaiting = true
		c.planning.run(c)
	}
	if c.planning.lastPlan != nil {
		id, more := c.view.backlog.queuePosition(c.planning.cutoffs, c.planning.lastPlan, j)
		if x := explainPendingJob(c.planning.lastPlan, id, more); x.Reason != "" {
			if id != jobID || x.ExpectedStartMs <= c.wallClockMS() {
				x.ExpectedStartMs = 0 // the estimate is for another job or has already passed
			}
			if state.IsReplica(j) {
				return c.explainReplacingReplica(j, x)
			}
			return x
		}
	}
	return &pb.Explanation{Reason: "waiting for the next scheduling pass", Remedy: "no action is needed"}
}

// explainBlocked returns an explanation that lists a job's unfinished dependencies.
func (c *Controller) explainBlocked(j *pb.Job) *pb.Explanation {
	x := &pb.Explanation{Remedy: "the job is scheduled after its dependencies are satisfied"}
	var names []string
	for _, id := range j.BlockedBy {
		on := c.st.Job(id)
		text := id
		if on != nil {
			text += ", which is " + state.EnumText(on.State)
			if end := c.ExpectedEnd(id); end > 0 {
				text += " until about " + time.UnixMilli(end).UTC().Format("15:04 UTC")
			}
		}
		if len(names) < maxBlockersShown {
			names = append(names, text)
		}
		x.Details = append(x.Details, "depends on "+text)
	}
	x.Reason = "waiting for " + strings.Join(names, "; and for ")
	if more := len(j.BlockedBy) - len(names); more > 0 {
		x.Reason += fmt.Sprintf("; and %d more", more)
	}
	return x
}
