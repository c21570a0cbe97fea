package serving

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	// freeCapacityDelay is how long a replica of a new revision may be pending before replicas that
	// serve requests are retired to free capacity.
	freeCapacityDelay = 10 * time.Second
	// roomSearchInterval is the time between two searches for capacity while no replica changes.
	roomSearchInterval = 5 * time.Second
	// blockedSearchInterval replaces roomSearchInterval while the rollout is blocked.
	blockedSearchInterval = 20 * time.Second
	// unschedulableTimeout is how long a rollout may be blocked before it fails.
	unschedulableTimeout = 2 * time.Minute
)

// rolloutCapacity tracks how the rollout of one revision gets capacity. A service that fills the
// cluster or its queue's limit leaves no capacity for extra replicas.
type rolloutCapacity struct {
	pendingSince map[string]time.Duration // when each pending replica was first seen pending
	blockedSince time.Duration            // since when no capacity can be freed; 0 if not blocked
	shortfall    *Shortfall               // the prediction that blocks the rollout, if any

	successor     string // ID of the pending replica for which old replicas release their capacity
	retired       int    // old replicas that were retired for capacity and must not be replaced
	servingBefore int    // available replicas before one was last retired for capacity; 0 if never

	searched     replicaCounts // at the last search
	nextSearchAt time.Duration
}

// replicaCounts detects the changes that require a new search for capacity.
type replicaCounts struct{ all, old, pending, available int }

// trackPendingReplicas updates pendingSince, and forgets a successor that is no longer pending.
func (c *rolloutCapacity) trackPendingReplicas(p *reconcilePass) {
	waits := map[string]time.Duration{}
	for _, r := range p.current {
		if r.isPending() {
			since, known := c.pendingSince[r.Job.GetId()]
			if !known {
				since = p.Now
			}
			waits[r.Job.GetId()] = since
		}
	}
	c.pendingSince = waits
	if _, pending := waits[c.successor]; !pending {
		c.successor = ""
	}
	awaitsHosts := slices.ContainsFunc(p.current, func(r *Replica) bool { return r.AwaitsHosts })
	if len(waits) == 0 || awaitsHosts || slices.ContainsFunc(p.current, (*Replica).isStarting) {
		c.blockedSince = 0
		c.shortfall = nil
	}
}

// lacksCapacity reports whether r has been pending for freeCapacityDelay, and is not waiting for a
// preemption or for the hosts of a pool.
func (p *reconcilePass) lacksCapacity(r *Replica) bool {
	since, pending := p.service.capacity.pendingSince[r.Job.GetId()]
	if !pending {
		return false
	}
	if p.isPreempting(r) {
		p.requeueAt(r.Job.Claim.UntilMs)
		return false
	}
	if r.AwaitsHosts {
		p.requeueAfter(roomSearchInterval)
		return false
	}
	left := since + freeCapacityDelay - p.Now
	p.requeueAfter(left)
	return left <= 0
}

func (p *reconcilePass) isPreempting(r *Replica) bool {
	claim := r.Job.GetClaim()
	return claim.GetKind() == pb.ClaimKind_CLAIM_KIND_PREEMPT && claim.UntilMs > p.NowMS
}

// retireOldToFreeCapacity retires the old replicas whose capacity the first pending replica of the
// new revision needs. It retires none unless the pending replica then fits.
func (p *reconcilePass) retireOldToFreeCapacity() {
	at := slices.IndexFunc(p.current, (*Replica).isPending)
	if at < 0 || !p.isRollingOut() || len(p.change.Retire)+len(p.change.Stop) > 0 || !p.startRoomSearch() {
		return
	}
	c := &p.service.capacity
	c.shortfall = nil
	pending := p.current[at]
	isReleasing := len(p.leavingReplicas()) > 0
	if p.isPreempting(pending) {
		return
	}
	victims, ok := p.findRoomAmongOld()
	if pending.AwaitsHosts && (!ok || countAvailable(victims) > 0) { // a new host is better than fewer replicas
		return
	}
	if !ok {
		p.markBlocked()
		p.retireLeftovers()
		return
	}
	isHeld := len(victims) == 0 && !isReleasing
	if isHeld {
		if p.hasJustReleased() || !p.lacksCapacity(pending) { // the next scheduling pass places it
			return
		}
		// The free capacity is held for another job, so the service must give a replica in return.
		victims = p.inRetirementOrder(filterReplicas(p.old, func(r *Replica) bool { return !r.Unreachable }))
		victims = victims[:min(len(victims), 1)]
		ok = len(victims) > 0
	}
	serving := countMatching(victims, func(r *Replica) bool { return !p.isPersistentlyUnavailable(r) })
	if serving > 0 {
		continuesStep := isHeld && c.successor != ""
		ok = p.canSpare(serving) && (continuesStep || p.canStartStep()) && !p.wouldShrink()
	}
	if !ok {
		p.markBlocked()
		return
	}
	c.blockedSince = 0
	if isReleasing {
		c.successor = pending.Job.GetId()
	}
	isDue := c.successor != "" || p.lacksCapacity(pending)
	if serving > 0 && (!isDue || !p.isNewRevisionStable()) {
		return
	}
	// Pending old replicas would compete for the freed capacity.
	victims = filterReplicas(p.old, func(r *Replica) bool { return r.isPending() || slices.Contains(victims, r) })
	p.retireReplicas(victims, len(victims))
	p.change.StartPrevious = 0
	c.successor = pending.Job.GetId()
	c.retired += len(victims)
	if serving > 0 {
		c.servingBefore = p.countServing()
	}
	if len(victims) > 0 && !p.isRollback() { // users look for the reason of a rollback
		p.change.Reason = fmt.Sprintf("stopping %s of the old revision to free capacity for the pending replica %s",
			formatReplicaCount(len(victims)), c.successor)
	}
}

// hasJustReleased reports whether replicas are releasing capacity, or did so too recently for the
// scheduler to have used that capacity.
func (p *reconcilePass) hasJustReleased() bool {
	// After a rollback, retiring replicas can belong to the newest revision.
	isLeaving := func(r Replica) bool { return r.holdsCapacity() && !state.IsActiveReplica(r.Job) }
	if slices.ContainsFunc(p.Replicas, isLeaving) {
		return true
	}
	if len(p.Finished) == 0 {
		return false
	}
	untilMS := p.Finished[len(p.Finished)-1].GetFinishedMs() + freeCapacityDelay.Milliseconds()
	p.requeueAt(untilMS)
	return p.NowMS < untilMS
}

// retireLeftovers retires the old replicas in whose place no further new replica fits, once the new
// revision is stable. It keeps old replicas that have most of the service's GPUs, because a
// rollback then loses less capacity.
func (p *reconcilePass) retireLeftovers() {
	since := p.service.capacity.blockedSince
	ready := filterReplicas(p.current, (*Replica).isAvailable)
	switch {
	case p.status.GetRollout() != pb.RolloutState_ROLLOUT_STATE_ROLLING:
	case since == 0 || p.Now-since < blockedSearchInterval:
	case len(ready) == 0 || !p.isNewRevisionStable():
	case p.wouldShrink():
	case len(p.old) == 0 || countGPUs(filterReplicas(p.old, (*Replica).isAvailable)) > countGPUs(ready):
	default:
		p.retireReplicas(p.old, len(p.old))
	}
}

func countGPUs(replicas []*Replica) (n int64) {
	for _, r := range replicas {
		for _, role := range r.Job.GetSpec().GetRoles() {
			n += int64(role.Count) * int64(role.GetResources().GetGpus())
		}
	}
	return n
}

// startRoomSearch reports whether a search for capacity is due, and schedules the next search.
func (p *reconcilePass) startRoomSearch() bool {
	c := &p.service.capacity
	counts := replicaCounts{len(p.Replicas), len(p.old), len(c.pendingSince), p.countServing()}
	isDue := counts != c.searched || p.Now >= c.nextSearchAt
	if isDue {
		c.searched = counts
		c.nextSearchAt = p.Now + roomSearchInterval
	}
	p.requeueAfter(c.nextSearchAt - p.Now)
	return isDue
}

// markBlocked records that no capacity can be freed now. Unless a new replica is starting, the
// service may replace its missing old replicas again.
func (p *reconcilePass) markBlocked() {
	c := &p.service.capacity
	if c.blockedSince == 0 && !slices.ContainsFunc(p.current, (*Replica).isStarting) {
		c.blockedSince = p.Now
		c.successor = ""
		c.retired = 0
	}
	c.nextSearchAt = p.Now + blockedSearchInterval
}

// canSpare reports whether n replicas that serve requests may be retired. One replica must
// remain. A job's new weights also replace the only replica of its service, because the job waits
// for them.
func (p *reconcilePass) canSpare(n int) bool {
	return p.countServing() > n || p.restartsForOwner()
}

// canStartStep reports whether the service may retire replicas for another new replica. A service
// that is short of replicas waits until its previous step has succeeded or was undone.
func (p *reconcilePass) canStartStep() bool {
	if p.countServing() >= p.desired {
		return true
	}
	if slices.ContainsFunc(p.current, (*Replica).isStarting) {
		return false
	}
	return countAvailable(p.current) > 0 || p.countServing() >= p.service.capacity.servingBefore || p.restartsForOwner()
}

func (p *reconcilePass) countServing() int { return countAvailable(p.current) + countAvailable(p.old) }

// restartsForOwner reports whether the rollout changes only the weights of a service that a job owns.
func (p *reconcilePass) restartsForOwner() bool {
	return p.status.GetOwner() != nil && p.restartsForWeights()
}

func (p *reconcilePass) restartsForWeights() bool {
	return p.status.GetWeights().GetNextRevision() == p.status.GetRevision()
}

// countMissingOld returns the number of old replicas to replace while the new revision is on trial.
func (p *reconcilePass) countMissingOld() int {
	missing := p.desired - countStaying(p.old)
	switch {
	case p.service.capacity.successor != "":
		return 0
	case countStaying(p.current) > 0:
		return missing - p.service.capacity.retired
	}
	return missing
}

// retireOldSurplus is like retireSurplus for the old replicas. If an update lowers the replica
// count, the replicas whose capacity the first new replica needs are retired first.
func (p *reconcilePass) retireOldSurplus() {
	surplus := countAvailable(p.old) - p.desired
	if surplus <= 0 || slices.ContainsFunc(p.current, (*Replica).holdsCapacity) {
		p.retireSurplus(p.old, p.desired)
		return
	}
	var victims []*Replica
	ok := false
	if p.service.capacity.blockedSince == 0 {
		victims, ok = p.findRoomAmongOld()
	}
	victims = filterReplicas(victims, (*Replica).isAvailable)
	if !ok || !p.canSpare(len(victims)) {
		p.retireSurplus(p.old, p.oldCountWhileBlocked())
		return
	}
	victims = victims[:min(len(victims), surplus)]
	p.retireReplicas(victims, len(victims))
	remaining := filterReplicas(p.old, func(r *Replica) bool { return !slices.Contains(victims, r) })
	p.retireSurplus(remaining, p.desired)
}

// oldCountWhileBlocked returns the number of old replicas that a blocked rollout keeps. The state
// machine would reject the new replicas if more remained.
func (p *reconcilePass) oldCountWhileBlocked() int {
	replaced := len(p.old) - countStaying(p.old)
	allowed := int(state.MaxActiveReplicas(p.spec)-p.change.Start) - len(p.current) - replaced
	return max(p.desired, min(allowed, countAvailable(p.old)))
}

// unschedulableReason returns a failure reason if the rollout has been blocked for
// unschedulableTimeout, or else "". A service that never had a replica to spare keeps waiting.
func (p *reconcilePass) unschedulableReason() string {
	c := &p.service.capacity
	// New weights need no more resources, so a rollback would not fit either.
	if c.blockedSince == 0 || p.restartsForOwner() || c.servingBefore == 0 && p.countServing() < 2 {
		return ""
	}
	if len(p.old) == 0 && countAvailable(p.current) > 0 {
		return "" // the new revision has taken over
	}
	if c.shortfall != nil && p.restartsForWeights() {
		return "" // a rollback would reject good weights
	}
	if left := c.blockedSince + unschedulableTimeout - p.Now; left > 0 {
		p.requeueAfter(left)
		return ""
	}
	if c.shortfall != nil {
		return "the update would leave the service with " + c.shortfall.String()
	}
	pending := p.current[slices.IndexFunc(p.current, (*Replica).isPending)]
	return fmt.Sprintf("replica %s cannot be scheduled, and the service cannot free enough capacity while it serves requests", pending.Job.GetId())
}

// stopFirstRemedy returns advice for a blocked rollout whose pending replica needs the resources of
// the last old replica. In any other case, it returns "".
func (p *reconcilePass) stopFirstRemedy(pending *Replica, startsAlone func(jobID string) bool) string {
	isBlocked := p.service.capacity.blockedSince > 0 && countAvailable(p.current) == 0
	if !isBlocked || countAvailable(p.old) == 0 || !startsAlone(pending.Job.GetId()) {
		return ""
	}
	return "free the resources that the new replica needs; to stop the old revision first, which causes downtime, run: llmos serve --stop-first FILE"
}
