package scheduler

import "slices"

// maxAttemptsForFitPreemption is the number of running attempts up to which a FitChecker considers
// preemption, which takes a whole pass for each check.
const maxAttemptsForFitPreemption = 500

// A FitChecker tests whether a pending job would start if certain running jobs had ended. All checks
// share one capacity model. A FitChecker is not safe for concurrent use.
type FitChecker struct {
	pass     *schedulingPass
	job      int              // index in pass.jobs
	attempts map[string]int   // index in Snapshot.Running, by job ID
	named    []RunningAttempt // attempts that the job's Near and Apart refer to
}

// NewFitChecker returns a checker for jobID, which must be in s.Pending.
func NewFitChecker(s Snapshot, policy Policy, jobID string) *FitChecker {
	sp := new(PassCache).newPass(s, policy)
	sp.applyReservationWindows()
	sp.activateClaims()
	f := &FitChecker{pass: sp, attempts: make(map[string]int, len(s.Running))}
	f.job = slices.IndexFunc(sp.jobs, func(j Job) bool { return j.ID == jobID })
	names := slices.Concat(sp.jobs[f.job].Near, sp.jobs[f.job].Apart)
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		f.attempts[run.JobID] = at
		if slices.Contains(names, run.Name) {
			f.named = append(f.named, *run)
		}
	}
	return f
}

// StartsWithout reports whether the job would start, at once or after a preemption, if the jobs in
// ended had ended. ended must not contain duplicates.
func (f *FitChecker) StartsWithout(ended []string) bool {
	sp := f.pass
	if sp.claims[sp.jobs[f.job].ID] != nil || f.fitsWithout(ended) {
		return true
	}
	if sp.policy.NoPreempt || len(sp.snapshot.Running) > maxAttemptsForFitPreemption {
		return false
	}
	plan := Schedule(sp.snapshot.WithoutJobs(ended), sp.policy)
	return plan.placed[f.job] || plan.blocks[f.job].kind == blockedByVictims
}

func (f *FitChecker) fitsWithout(ended []string) bool {
	f.adjustFree(ended, 1)
	defer f.adjustFree(ended, -1)
	isEnded := newIDSet(ended)
	placer := newGangPlacer(f.pass.current.free)
	placer.running = slices.DeleteFunc(slices.Clone(f.named), func(r RunningAttempt) bool { return isEnded[r.JobID] })
	claim, _ := f.pass.findSlots(placer, f.job)
	return claim != nil
}

// adjustFree releases the resources and the quota of the given jobs (sign 1), or reverses that
// change (sign -1).
func (f *FitChecker) adjustFree(ids []string, sign int64) {
	sp := f.pass
	for _, id := range ids {
		at, ok := f.attempts[id]
		if !ok {
			continue
		}
		parts := sp.attemptResources(at)
		for i := range parts {
			sp.current.free.adjustFree(&parts[i], sign)
		}
		if sp.order.tree != nil {
			sp.adjustCharge(at, sp.usage.attempts[at].demand, -sign)
		}
	}
}

// findSlots returns a claim on the free slots where job i could start now. If there are none, it
// returns nil and the reason. It allocates nothing, and must run before the pass places any job.
func (sp *schedulingPass) findSlots(placer *gangPlacer, i int) (*Claim, blockReason) {
	job := &sp.jobs[i]
	if job.GroupMax > 0 && sp.runningByGroup[job.Group] >= job.GroupMax {
		return nil, blockReason{kind: blockedByGroup}
	}
	if v := sp.checkQuota(i, minDemand(job), nil); !v.OK {
		return nil, blockReason{kind: blockedByQuota, verdict: v}
	}
	inside, reason, ok := sp.restrictToReservation(job)
	if !ok {
		return nil, reason
	}
	sp.placerForJob(job) // opens the reserved windows that the job may use
	defer sp.applyAllReservations()

	// placeWithinQuota records the gang in sp.current and its ports in sp.ports.
	current := sp.current
	free := current.free
	undoMark := len(free.undoLog)
	sp.current = placer
	_, counts, ok := sp.placeWithinQuota(placer, i, inside)
	sp.current = current
	clear(sp.ports)
	if !ok {
		return nil, blockReason{kind: blockedByCapacity}
	}
	var parts []nodeResources
	for _, e := range free.undoLog[undoMark:] {
		devices := free.grants[e.firstGrant:e.endGrant]
		parts = append(parts, nodeResources{node: e.node, ports: e.ports, cpu: e.cpu, memory: e.memory, disk: e.disk, devices: devices})
	}
	claim := sp.newKeptClaim(parts)
	claim.Counts = slices.Clone(counts)
	free.rollback(undoMark)
	return claim, blockReason{}
}
