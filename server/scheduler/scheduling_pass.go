package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// schedulingPass holds the state of one pass: the free capacity, the job order, the reservations
// and claims, and the predicted releases of resources.
type schedulingPass struct {
	*passResources
	snapshot                 *Snapshot
	plan                     *Plan
	order                    *jobIterator
	runningByGroup           map[string]int32
	recheckQuota             bool                    // result of quotaDependsOnPlacement
	quotaRejection           fairshare.QuotaDecision // set if a quota rejected the devices chosen for the current job
	reservations             []*backfillReservation  // sorted by bindsFromMS, then by creation
	placersByMask            map[reservationMask]*gangPlacer
	attemptResourceCache     [][]nodeResources // by index in Snapshot.Running; filled on demand
	timeline                 releaseSchedule
	claims                   map[string]*activeClaim // by job ID
	claimList                []*activeClaim
	yieldingClaims           []*activeClaim // claims that another job may take, by descending priority
	takeovers                takeoverBudget
	windows                  []*reservationWindow
	busyNodes                map[int32]nodeOccupation // by node; nil until first use
	desiredSizes             map[string][]int32       // Snapshot.Sizes by job ID; nil until first use
	blockedJobs              []*Job                   // jobs that are pending for lack of capacity
	stopped                  map[string]bool          // IDs of the jobs that this plan evicts
	victimScans              int                      // attempts scanned as possible victims
	preemptionSearches       int                      // victim searches run
	startRotation            searchRotation           // for pending jobs within their quota
	failedPreemptions        []failedPreemption       // searches that found no sufficient victims
	guarantees               *fairshare.Guarantees    // attempts protected by queue guarantees; nil until first use
	shares                   []int64                  // scratch for freeSharesAfterPreemption, by node
	scratchGroups            []taskGroup              // scratch for isPreemptionKnownToFail
	startSearches            int                      // calls of findEarliestStart
	reservedCount, holdCount int                      // jobs with a reservation, and jobs with a hold
	strictBlockerID          string                   // under BackfillNone, the job that blocks all later jobs, if any
	lastCharge               fairshare.Demand         // charge of the latest placement
	lastGuaranteed           guaranteeOfJob           // cached result of overridesHold
	turn                     int32                    // jobs visited so far
	placedTasks              int
	starved                  *starvedJob     // nil if no job is starved
	backfilledFor            map[string]bool // IDs of the pending jobs that History.backfills names
}

// blockReason records why a job was not placed.
type blockReason struct {
	kind    blockKind
	verdict fairshare.QuotaDecision
	behind  string // ID of the blocking job, or display name of the reservation
	atMS    int64  // when the claim expires or the window starts, Unix milliseconds; 0 if unknown
	count   int
}

type blockKind int

const (
	blockedByCapacity blockKind = iota
	blockedByQuota
	blockedByGroup
	blockedByStrictOrder
	blockedByVictims
	blockedByRepair
	blockedByWindow
)

func newSchedulingPass(s *Snapshot, p *passResources) *schedulingPass {
	s.Running = sortRunningBySubmit(s.Running)
	r := &schedulingPass{passResources: p, snapshot: s, runningByGroup: map[string]int32{}, stopped: map[string]bool{}, placersByMask: map[reservationMask]*gangPlacer{}}
	r.plan = &Plan{policy: p.policy, snapshot: *s, nowMS: s.NowMS, jobs: p.jobs, nodes: p.current.free.specs, running: s.Running, cpuPerGPU: p.cpuPerGPU,
		placed: map[int]bool{}, blocks: map[int]blockReason{}, visitOrder: make([]int32, len(p.jobs))}
	r.recheckQuota = r.quotaDependsOnPlacement()
	r.order = newJobIterator(p.jobs, p.policy, r.buildQueueTree(), minDemand)
	for i := range s.Running {
		if g := s.Running[i].Group; g != "" {
			r.runningByGroup[g]++
		}
	}
	return r
}

// sortRunningBySubmit returns the attempts in submission order without modifying the input. The
// leader already passes the attempts in this order.
func sortRunningBySubmit(running []RunningAttempt) []RunningAttempt {
	order := func(a, b *RunningAttempt) int {
		switch {
		case a.Submit != b.Submit:
			return cmp.Compare(a.Submit, b.Submit)
		case a.Ordinal != b.Ordinal:
			return cmp.Compare(a.Ordinal, b.Ordinal)
		}
		return strings.Compare(a.JobID, b.JobID)
	}
	sorted := true
	for i := 1; i < len(running) && sorted; i++ { // compare pointers, because RunningAttempt is large
		sorted = order(&running[i-1], &running[i]) <= 0
	}
	if sorted {
		return running
	}
	at := make([]*RunningAttempt, len(running))
	for i := range running {
		at[i] = &running[i]
	}
	slices.SortStableFunc(at, order)
	ordered := make([]RunningAttempt, len(running))
	for i := range at {
		ordered[i] = *at[i]
	}
	return ordered
}

// run visits each pending job at most once and returns the plan.
func (sp *schedulingPass) run() *Plan {
	plan := sp.plan
	sp.applyReservationWindows()
	sp.continueGrowths()
	sp.activateClaims()
	sp.startRotation = sp.newSearchRotation(sp.snapshot.History.failedStarts)
	sp.loadBackfills()
	sp.selectStarvedJob()
	plan.Pending = make([]UnplacedJob, 0, len(sp.jobs))
	sp.startReplacements()
	sp.visitOverdueGuarantees()
	for len(plan.Placements) < sp.policy.MaxGangs {
		i, ok := sp.order.pop()
		if !ok {
			break
		}
		if sp.starvedGoesBefore(i) {
			sp.visit(sp.starved.index)
		}
		sp.visit(i)
	}
	for i := range sp.jobs { // append unvisited jobs in sorted order, which is cheaper than fair-share order
		if plan.visitOrder[i] == 0 {
			plan.Truncated = true
			sp.takeTurn(i)
			plan.Pending = append(plan.Pending, UnplacedJob{JobID: sp.jobs[i].ID})
		}
	}
	plan.History.failedStarts = sp.startRotation.failed
	if len(plan.Claims) == 0 {
		plan.History.failedStarts = sp.startRotation.forNextPass()
	}
	sp.resizeElasticJobs()
	plan.reservations = sp.reservations
	for _, c := range sp.claimList {
		if c.withheld {
			plan.claimedJobID = c.jobID
		}
	}
	return plan
}

// startReplacements places the replacements that fit on free capacity. The others get their usual
// turn. Capacity that is held for a pending job must not block a replacement, because that job may
// need the resources of the work that waits for the replacement.
func (sp *schedulingPass) startReplacements() {
	for i := range sp.jobs {
		job := &sp.jobs[i]
		if !job.Replacement || sp.claims[job.ID] != nil {
			continue
		}
		if len(sp.plan.Placements) >= sp.policy.MaxGangs || sp.placedTasks+job.minTaskCount() > sp.policy.MaxTasks {
			break
		}
		if _, ok := sp.tryStart(i, nil); ok {
			sp.takeTurn(i)
		}
	}
}

func (sp *schedulingPass) takeTurn(i int) {
	sp.turn++
	sp.plan.visitOrder[i] = sp.turn
}

// visit schedules job i, unless the job has had its turn or the plan is full.
func (sp *schedulingPass) visit(i int) {
	if sp.plan.visitOrder[i] > 0 || len(sp.plan.Placements) >= sp.policy.MaxGangs {
		return
	}
	sp.takeTurn(i)
	if job := &sp.jobs[i]; sp.placedTasks > 0 && sp.placedTasks+job.minTaskCount() > sp.policy.MaxTasks {
		sp.plan.Truncated = true
		sp.plan.Pending = append(sp.plan.Pending, UnplacedJob{JobID: job.ID})
		return
	}
	sp.scheduleJob(i)
}

// scheduleJob places job i, or records why the job remains pending.
func (sp *schedulingPass) scheduleJob(i int) {
	job := &sp.jobs[i]
	claim := sp.claims[job.ID]
	if sp.awaitsTakeovers(claim) {
		sp.plan.blocks[i] = blockReason{kind: blockedByVictims, count: sp.countStoppingOnClaim(claim), atMS: claim.UntilMS}
		sp.plan.Pending = append(sp.plan.Pending, UnplacedJob{JobID: job.ID})
		return
	}
	if claim != nil {
		sp.releaseClaim(claim)
		sp.setClaimCharged(claim, false)
	}
	reason, ok := sp.tryStart(i, claim)
	if ok || sp.tryStartOnFullDisk(i, claim) {
		return
	}
	if claim != nil {
		sp.restoreClaim(claim)
	}
	w := UnplacedJob{JobID: job.ID}
	if s := sp.takeClaims(i, reason); s != nil {
		if _, ok := sp.tryStart(i, nil); ok {
			return
		}
		reason = blockReason{kind: blockedByVictims, count: s.evictAndClaim(i)}
	}
	reason = sp.handleBlockedJob(i, claim, reason, &w)
	if reason.kind != blockedByCapacity {
		sp.plan.blocks[i] = reason
	}
	sp.plan.Pending = append(sp.plan.Pending, w)
}

// handleBlockedJob tries to preempt other jobs for job i, which could not start, or else to keep
// capacity for the job. It returns the updated reason and records any reservation in w.
func (sp *schedulingPass) handleBlockedJob(i int, claim *activeClaim, reason blockReason, w *UnplacedJob) blockReason {
	job := &sp.jobs[i]
	switch reason.kind {
	case blockedByCapacity, blockedByQuota:
	default:
		return reason
	}
	if claim != nil && claim.Kind != ClaimRepair {
		return blockReason{kind: blockedByVictims, count: sp.countStoppingOnClaim(claim), atMS: claim.UntilMS}
	}
	if n := sp.tryReplaceIdle(i); n > 0 {
		return blockReason{kind: blockedByVictims, count: n}
	}
	sp.applyAllReservations()
	if n := sp.tryPreempt(i, reason); n > 0 {
		return blockReason{kind: blockedByVictims, count: n}
	}
	if reason.kind != blockedByCapacity {
		return reason
	}
	sp.blockedJobs = append(sp.blockedJobs, job)
	if sp.policy.Backfill == BackfillNone && sp.couldEventuallyFit(job) {
		sp.strictBlockerID = job.ID
	}
	if claim != nil {
		if k, ok := sp.reserveForUnclaimedRanks(job, claim); ok {
			w.Held, w.StartMS = k.nodeIDs(sp.current.free), k.startMS
		}
		return blockReason{kind: blockedByRepair, count: len(claim.parts), atMS: claim.UntilMS}
	}
	if k, ok := sp.reserveForBlockedJob(job); ok {
		w.Held, w.StartMS, w.Starved = k.nodeIDs(sp.current.free), k.startMS, k.starved
	}
	return reason
}

// tryStart places job i if the group limit, quotas and available capacity allow. Otherwise, it
// returns the reason and false.
func (sp *schedulingPass) tryStart(i int, claim *activeClaim) (blockReason, bool) {
	job := &sp.jobs[i]
	if job.Group != "" && job.GroupMax > 0 && sp.runningByGroup[job.Group] >= job.GroupMax {
		return blockReason{kind: blockedByGroup, count: int(job.GroupMax)}, false
	}
	if v := sp.checkQuota(i, minDemand(job), claim); !v.OK {
		return blockReason{kind: blockedByQuota, verdict: v}, false
	}
	if claim != nil {
		if sp.startOnClaim(i, claim) {
			return blockReason{}, true
		}
		if sp.awaitsVictims(job, claim) {
			return blockReason{}, false
		}
	}
	if sp.strictBlockerID != "" {
		return blockReason{kind: blockedByStrictOrder, behind: sp.strictBlockerID}, false
	}
	return sp.startOnFreeCapacity(i)
}

// startOnFreeCapacity places job i on unreserved capacity, or on reserved capacity if the job will
// end before the reservation starts.
func (sp *schedulingPass) startOnFreeCapacity(i int) (blockReason, bool) {
	job := &sp.jobs[i]
	inside, reason, ok := sp.restrictToReservation(job)
	if !ok {
		return reason, false
	}
	undoMark := len(sp.current.free.undoLog)
	p, released := sp.placerForJob(job)
	sp.quotaRejection = fairshare.QuotaDecision{}
	tasks, counts, ok := sp.placeWithinQuota(p, i, inside)
	switch {
	case ok:
		sp.commitPlacement(i, tasks, counts, undoMark, sp.placementReason(job, released, undoMark))
	case sp.quotaRejection.Cause != fairshare.CauseNone: // the job fits, but only on devices that a quota rejects
		return blockReason{kind: blockedByQuota, verdict: sp.quotaRejection}, false
	}
	return blockReason{}, ok
}

// commitPlacement adds a placement to the plan and charges the job's queue. undoMark is the length
// of the undo log before the placement.
func (sp *schedulingPass) commitPlacement(i int, tasks []TaskPlacement, counts []int32, undoMark int, reason string) {
	job := &sp.jobs[i]
	if k := sp.recordBackfill(job, undoMark); k != nil {
		reason = "backfilled: will be preempted if " + k.job.ID + " can start"
	}
	sp.plan.Placements = append(sp.plan.Placements, Placement{JobID: job.ID, Tasks: tasks, Counts: counts, Reason: reason})
	sp.plan.placed[i] = true
	sp.placedTasks += len(tasks)
	if job.More {
		sp.policy.MaxGangs, sp.plan.Truncated = len(sp.plan.Placements), true
	}
	sp.lastCharge = sp.current.free.demandSince(undoMark)
	sp.order.recordPlacement(i, sp.lastCharge)
	sp.invalidateFailedPreemptions()
	if job.Group != "" {
		sp.runningByGroup[job.Group]++
	}
	sp.timeline.addPlacement(sp.current.free, endTime(sp.snapshot.NowMS, expectedDurationMS(job)), undoMark)
}

// formatExpectedStart formats an expected start time for a placement reason.
func (sp *schedulingPass) formatExpectedStart(ms int64) string {
	return fmt.Sprintf("expected to start at %s", humanize.TimeOfDay(ms, sp.snapshot.NowMS))
}
