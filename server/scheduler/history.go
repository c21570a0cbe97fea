package scheduler

import (
	"maps"
	"slices"
)

// History is the part of a plan that the next pass needs. The caller passes Plan.History to the
// next pass in Snapshot.History. A History is immutable. Losing it can delay a blocked job, but
// never stops an attempt.
type History struct {
	backfills map[string]backfillRecord // by the backfilled job's ID
	moves     map[string]int64          // when a replica's move began, by job ID
	movesFor  string                    // ID of the job for which the replicas move
	wideRuns  []wideRun
	growths   map[string]pendingGrowth // by job ID

	failedStarts, failedGrowths map[searchKey]bool // see searchRotation

	nextMoveSearchMS int64 // earliest time of the next search for new moves
}

// backfillRecord describes an attempt that started ahead of a blocked job.
type backfillRecord struct {
	epoch   uint64
	forJob  string // ID of the blocked job
	untilMS int64  // from this time, the blocked job may preempt the attempt
}

// maxBackfillRecords limits History.backfills. At the limit, no further job borrows held capacity.
const maxBackfillRecords = 32_768

// loadBackfills keeps the records whose attempt still runs and whose blocked job is still pending.
func (sp *schedulingPass) loadBackfills() {
	earlier := sp.snapshot.History.backfills
	if len(earlier) == 0 {
		return
	}
	kept, pending := map[string]backfillRecord{}, map[string]bool{}
	for r := range maps.Values(earlier) {
		pending[r.forJob] = false
	}
	for i := range sp.jobs {
		if _, named := pending[sp.jobs[i].ID]; named {
			pending[sp.jobs[i].ID] = true
		}
	}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if r, ok := earlier[run.JobID]; ok && r.epoch == run.Epoch && pending[r.forJob] {
			kept[run.JobID] = r
		}
	}
	sp.plan.History.backfills, sp.backfilledFor = kept, pending
}

// recordBackfill records the placement made since undoMark if a blocked job may later preempt it.
// It returns the hold whose capacity the job borrows, if any.
func (sp *schedulingPass) recordBackfill(job *Job, undoMark int) (borrowed *backfillReservation) {
	now := sp.snapshot.NowMS
	end := endTime(now, expectedDurationMS(job))
	for _, k := range sp.reservations {
		if k.lends && !k.applied && !sp.overridesHold(job, k) && k.earliestStartMS < end && k.usesAnyNode(sp.current.free.undoLog[undoMark:]) {
			sp.plan.History.addBackfill(job, k, now)
			return k
		}
	}
	// Any job that overtakes the starved job may come to block it, because the reserved nodes change.
	for _, k := range sp.reservations {
		if k.starved && !sp.overridesHold(job, k) {
			sp.plan.History.addBackfill(job, k, min(end, sp.starved.deadlineMS))
		}
	}
	return nil
}

func (h *History) addBackfill(job *Job, k *backfillReservation, untilMS int64) {
	if h.backfills == nil {
		h.backfills = map[string]backfillRecord{}
	}
	if len(h.backfills) < maxBackfillRecords {
		h.backfills[job.ID] = backfillRecord{epoch: job.Attempt, forJob: k.job.ID, untilMS: untilMS}
	}
}

func (b *backfillReservation) usesAnyNode(allocations []undoEntry) bool {
	nodes := b.nodeIndexes()
	return slices.ContainsFunc(allocations, func(e undoEntry) bool { return slices.Contains(nodes, e.node) })
}

// backfilledUntil returns the time from which job may preempt run because run was backfilled ahead
// of job. It returns unknownTime for any other attempt.
func (sp *schedulingPass) backfilledUntil(run *RunningAttempt, job *Job) int64 {
	if len(sp.backfilledFor) == 0 || run.NoPreempt || run.Unbounded || run.Priority > job.Priority {
		return unknownTime
	}
	if r, ok := sp.plan.History.backfills[run.JobID]; ok && r.forJob == job.ID {
		return max(r.untilMS, run.StartedMS+run.MinRunMS)
	}
	return unknownTime
}

// maxBorrowerDurationMS is the longest expected run time of a job that may borrow held capacity. It
// limits the work that the job loses if it is preempted.
const maxBorrowerDurationMS = 3_600_000

// mayBorrowHeldCapacity reports whether job may run on held capacity until the holder preempts it.
func (sp *schedulingPass) mayBorrowHeldCapacity(job *Job, durationMS int64) bool {
	return durationMS <= maxBorrowerDurationMS && !job.NoPreempt && len(sp.plan.History.backfills) < maxBackfillRecords
}

// adjustFreeForBorrowers adds (sign 1) or subtracts (sign -1) the resources of the backfilled
// attempts that job may preempt now.
func (sp *schedulingPass) adjustFreeForBorrowers(job *Job, sign int64) {
	if !sp.backfilledFor[job.ID] {
		return
	}
	for i := range sp.snapshot.Running {
		if run := &sp.snapshot.Running[i]; sp.backfilledUntil(run, job) <= sp.snapshot.NowMS {
			sp.current.free.adjustFreeForAttempt(run, sign)
		}
	}
}
