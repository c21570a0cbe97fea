//go:build !race

package simulation

import (
	"fmt"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file submits jobs that differ only in their size and their priority, and changes the priorities.
// It checks that no job starts on its claim ahead of a job with a higher priority.

const rankedJob = "ranked"

func isRankedJob(j *pb.Job) bool { return j.GetSpec().GetLabels()[rankedJob] != "" }

func (u *users) submitRankedJob() {
	if u.hasBacklog() {
		return
	}
	w := u.c.World
	fields := fmt.Sprintf("labels: {%s: x}, min_run: 1s, grace: 30s, resources: {gpus: 1}, count: %d, priority: %s",
		rankedJob, Pick(w, 2, 4, 4), Pick(w, "low", "normal", "high", "urgent"))
	u.submitTo(u.pickQueue(), "ada", rankedJob, fields)
}

func (u *users) changePriority() {
	c := u.c
	jobs := u.unfinishedJobs(func(j *pb.Job) bool { return j.Parent == "" && (isRankedJob(j) || isMixedJob(j)) })
	if len(jobs) > 0 {
		c.commitText(`change_job {job_id: %q, change {priority: %d}}`, Pick(c.World, jobs...).Id, 1+c.Rand.IntN(100))
	}
}

// rankedJobs records when the record of each ranked job in the team's queue last changed.
type rankedJobs map[string]time.Duration

// checkPriority is called for each change of a job.
func (p *promises) checkPriority(old, job *pb.Job) {
	c := p.c
	if !isRankedJob(job) || job.Spec.Queue != "team" {
		return
	}
	changedAt := p.ranked[job.Id]
	p.ranked[job.Id] = c.Now()
	startsOnClaim := job.Epoch > old.GetEpoch() && old.GetClaim() != nil
	if !startsOnClaim || changedAt+planLatency > c.Now() || c.Now() < faultsUntil+faultEffectTime {
		return
	}
	for range c.State().Reservations() { // a reservation admits jobs by their predicted run times
		return
	}
	for other := range c.State().UnfinishedJobs() {
		since, isRanked := p.ranked[other.Id]
		waits := isRanked && other.Epoch == 0 && other.Claim == nil && since+planLatency < c.Now()
		if waits && other.Spec.Priority > job.Spec.Priority && state.WorldSize(other.Spec) <= state.WorldSize(job.Spec) {
			c.Failf("job %s has started on its claim, although %s has a higher priority\n%s", job.Id, other.Id, c.DescribeJobs())
		}
	}
}
