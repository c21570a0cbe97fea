package scheduler

import (
	"cmp"
	"slices"
)

// This file selects the starved job of a pass and reserves capacity for that job. Fair share puts a
// wide gang behind the small jobs of other queues, so an ordinary reservation does not protect it.

// A job is wide if it has several tasks and needs at least 1/wideClusterDivisor of the cluster's
// GPUs, or at least wideShare.
const (
	wideClusterDivisor = 4
	wideShare          = 256 * wholeDeviceShare
)

// wideRun records that a user ran a wide job.
type wideRun struct {
	queue, user string
	share       int64 // thousandths of a device
	lastSeenMS  int64
}

// starvedJob is the wide job that goes first among the jobs of its priority.
type starvedJob struct {
	index           int // in schedulingPass.jobs
	job             *Job
	share           int64
	withinGuarantee bool
	deadlineMS      int64 // from this time, the job may preempt every attempt that overtook it
}

// starvedDeadlineFactor sets starvedJob.deadlineMS, as a multiple of Policy.StarvedAfterMS.
const starvedDeadlineFactor = 4

// maxStarvedCandidates limits the wide jobs that a pass tests for whether they can ever start.
const maxStarvedCandidates = 4

// minShare returns the thousandths of a device that a job needs at its minimum size.
func (j *Job) minShare() (share int64) {
	for i := range j.Roles {
		r := &j.Roles[i]
		share += int64(cmp.Or(r.Min, r.Count)) * int64(r.Task.GPUs) * cmp.Or(int64(r.Task.Share), wholeDeviceShare)
	}
	return share
}

// minWideShare returns the least share of a wide job.
func (fc *freeCapacity) minWideShare() int64 {
	return max(1, min(wideShare, int64(len(fc.devices))*wholeDeviceShare/wideClusterDivisor))
}

// selectStarvedJob sets sp.starved to the wide job that has the highest priority and the longest
// wait beyond Policy.StarvedAfterMS, among the jobs that quotas admit and that can ever start.
func (sp *schedulingPass) selectStarvedJob() {
	if sp.policy.StarvedAfterMS < 0 || sp.policy.MaxReservations < 0 {
		return
	}
	var due []int
	least := sp.current.free.minWideShare()
	for i := range sp.jobs {
		job := &sp.jobs[i]
		if job.minTaskCount() < 2 || job.Reservation != "" || job.GroupMax > 0 || job.minShare() < least {
			continue
		}
		if sp.plan.starvesAtMS == nil {
			sp.plan.starvesAtMS = map[string]int64{}
			sp.updateWideRuns(least)
		}
		at := sp.waitingSinceMS(job) + sp.policy.StarvedAfterMS
		if sp.plan.starvesAtMS[job.ID] = at; at <= sp.snapshot.NowMS && sp.claims[job.ID] == nil && sp.order.checkQuota(i, minDemand(job), false).OK {
			due = append(due, i)
		}
	}
	slices.SortStableFunc(due, func(a, b int) int {
		x, y := &sp.jobs[a], &sp.jobs[b]
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(sp.plan.starvesAtMS[x.ID], sp.plan.starvesAtMS[y.ID]))
	})
	for _, i := range due[:min(len(due), maxStarvedCandidates)] {
		if job := &sp.jobs[i]; sp.couldEventuallyFit(job) || sp.isMoveSearchDue(job) && sp.planMoves(job, nil) {
			sp.starved = &starvedJob{index: i, job: job, share: job.minShare(), deadlineMS: sp.waitingSinceMS(job) + starvedDeadlineFactor*sp.policy.StarvedAfterMS,
				withinGuarantee: sp.order.checkQuota(i, minDemand(job), false).WithinGuarantee}
			sp.planMovesAtDeadline()
			return
		}
	}
}

// updateWideRuns records the wide attempts that run now or ran within Policy.StarvedAfterMS.
func (sp *schedulingPass) updateWideRuns(least int64) {
	now := sp.snapshot.NowMS
	runs := slices.DeleteFunc(slices.Clone(sp.snapshot.History.wideRuns), func(w wideRun) bool { return w.lastSeenMS+sp.policy.StarvedAfterMS <= now })
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if len(run.Slots) < 2 || run.Unbounded {
			continue
		}
		if seen := (wideRun{run.Queue, run.User, run.Demand().Share, now}); seen.share >= least {
			runs = append(slices.DeleteFunc(runs, func(w wideRun) bool { return w.queue == seen.queue && w.user == seen.user && w.share == seen.share }), seen)
		}
	}
	sp.plan.History.wideRuns = runs
}

// waitingSinceMS returns the time from which a wide job's wait counts. The wait restarts while the
// job's owner runs a job of at least half the size, so a backlog of wide jobs cannot bypass fair
// share.
func (sp *schedulingPass) waitingSinceMS(job *Job) int64 {
	since := sp.snapshot.NowMS - job.WaitedMS
	for _, w := range sp.plan.History.wideRuns {
		if w.queue == job.Queue && w.user == job.User && 2*w.share >= job.minShare() {
			since = max(since, w.lastSeenMS)
		}
	}
	return since
}

func (sp *schedulingPass) isStarved(job *Job) bool {
	return sp.starved != nil && sp.starved.job.ID == job.ID
}

// starvedGoesBefore reports whether the starved job goes before job i. A starved job that would
// borrow quota does not go before a job that is within its queue's guarantee.
func (sp *schedulingPass) starvedGoesBefore(i int) bool {
	s := sp.starved
	if s == nil || i == s.index || sp.plan.visitOrder[s.index] > 0 || sp.jobs[i].Priority > s.job.Priority {
		return false
	}
	return s.withinGuarantee || !sp.order.checkQuota(i, minDemand(&sp.jobs[i]), false).WithinGuarantee
}

// yieldsToStarvedJob reports whether the starved job may preempt run because run has saved a
// checkpoint. Only jobs of less than half the size yield, so two wide jobs never take turns.
func (s *preemptionSearch) yieldsToStarvedJob(run *RunningAttempt) bool {
	return s.isStarved(s.job) && run.Priority == s.job.Priority && !run.Unbounded && run.CheckpointMS > run.StartedMS && 2*run.Demand().Share < s.starved.share
}

// reserveForStarvedJob keeps capacity for the starved job. The job does not count toward
// Policy.MaxReservations or Policy.MaxHolds.
func (sp *schedulingPass) reserveForStarvedJob() (*backfillReservation, bool) {
	job := sp.starved.job
	small := job.atSizeStep(0)
	k, ok := sp.findEarliestStart(&small, sp.starvedTimeline())
	if !ok {
		if k, ok = sp.holdLeastBusyNodes(job); !ok {
			return nil, false
		}
	}
	k.job, k.starved = job, true
	sp.addReservation(k)
	return k, true
}

// endsForcedByStarvedJob returns the time at which each attempt would end if the starved job
// preempted or moved it as soon as that is allowed. The keys are indexes in Snapshot.Running.
func (sp *schedulingPass) endsForcedByStarvedJob() map[int32]int64 {
	now, ends := sp.snapshot.NowMS, map[int32]int64{}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if run.Unbounded && slices.Contains(sp.plan.Moves, run.JobID) {
			ends[int32(i)] = now + expectedMoveMS
		} else if until := sp.backfilledUntil(run, sp.starved.job); until != unknownTime && !sp.policy.NoPreempt {
			ends[int32(i)] = max(now, until) + expectedStopMS
		}
	}
	small := sp.starved.job.fixedAtSizeStep(0)
	if search := sp.newPreemptor(small).newSearch(small, small); search.collectCandidates() {
		for i := range search.victims {
			if v := &search.victims[i]; v.lostRanks == nil {
				ends[int32(v.run)] = now + expectedStopMS
			}
		}
	}
	return ends
}

// starvedTimeline is like releaseTimeline, but an attempt that the starved job may preempt ends as
// soon as the preemption is allowed. Otherwise, the reservation would start too late, and jobs would
// be backfilled until then.
func (sp *schedulingPass) starvedTimeline() []releaseEvent {
	ends := sp.endsForcedByStarvedJob()
	events := slices.Clone(sp.releaseTimeline())
	for i := range events {
		if at, earlier := ends[events[i].run]; earlier {
			events[i].atMS = min(events[i].atMS, at)
			delete(ends, events[i].run)
		}
	}
	for run, at := range ends { // unordered: the events are sorted below
		events = append(events, releaseEvent{atMS: at, run: run})
	}
	slices.SortStableFunc(events, func(a, b releaseEvent) int { return cmp.Or(cmp.Compare(a.atMS, b.atMS), cmp.Compare(a.run, b.run)) })
	return events
}
