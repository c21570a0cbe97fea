package serving

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// unreadyGracePeriod is how long a replica of an old revision may be unready before it is retired.
const unreadyGracePeriod = 10 * time.Second

// minReadyDuration is how long a new revision must be ready before the last old replica is retired,
// because some replicas crash soon after starting.
const minReadyDuration = 5 * time.Second

// reconcileReplicas starts and retires replicas until the desired number is available. During a
// rollout, the service runs extra replicas, and an old replica is retired only after a new replica
// has taken its place. A replica that must move does not count, so it gets a replacement.
func (p *reconcilePass) reconcileReplicas() {
	surge := int(max(p.spec.GetRollout().GetSurge(), defaultSurge))
	defer p.limitStartsForMoves()
	switch {
	case len(p.old) == 0 || p.desired == 0:
		if p.retireMoved(p.current, countAvailable(p.current)-p.targetCount()) {
			return
		}
		p.retireReplicas(p.old, len(p.old))
		p.startReplicas(p.targetCount() - countStaying(p.current))
		p.retireSurplus(p.current, p.targetCount())
	case p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY && p.change.Rollout == pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED:
		p.runTrialReplicas(int(p.spec.GetRollout().GetCanary()))
	case countMatching(p.current, wasEverReady) == 0 && p.status.GetPrevious() != nil:
		p.runTrialReplicas(min(surge, p.desired)) // the new revision is unproven until a replica is ready
	default:
		spare := countAvailable(p.current) + countAvailable(p.old) - p.desired
		if p.retireMoved(p.current, spare) {
			return
		}
		toRetire := max(0, min(countAvailable(p.old), spare))
		if toRetire > 0 && toRetire == countAvailable(p.old) && !p.isRollback() && !p.isNewRevisionStable() {
			toRetire-- // keep the last old replica until the new revision is stable
		}
		toRetire += countMatching(p.old, p.isPersistentlyUnavailable)
		p.retireReplicas(p.old, toRetire)
		p.startReplicas(min(p.desired-countStaying(p.current), p.desired+surge-countStaying(p.current)-max(countStaying(p.old)-toRetire, 0)))
		p.setReasonIfEmpty(p.replacementReason())
		p.retireSurplus(p.current, p.desired)
	}
}

func isMoving(r *Replica) bool { return r.Moving || r.LeavingNode != "" }

// retireMoved retires the moving replicas that serve no requests, and up to spare of the others. It
// reports whether it retired any. The caller then leaves other changes to the next pass.
func (p *reconcilePass) retireMoved(replicas []*Replica, spare int) bool {
	moving := filterReplicas(replicas, func(r *Replica) bool { return isMoving(r) && !r.Unreachable })
	n := max(0, min(countAvailable(moving), spare)) + countMatching(moving, p.isPersistentlyUnavailable)
	if n == 0 {
		return false
	}
	p.retireReplicas(moving, n)
	p.setReasonIfEmpty(moveReason(moving))
	return true
}

// limitStartsForMoves keeps the replacements of moving replicas within the state machine's limit.
func (p *reconcilePass) limitStartsForMoves() {
	if !slices.ContainsFunc(p.current, isMoving) && !slices.ContainsFunc(p.old, isMoving) {
		return
	}
	allowed := max(state.MaxActiveReplicas(p.spec)-int32(len(p.current)+len(p.old)), 0)
	p.change.StartPrevious = min(p.change.StartPrevious, allowed)
	p.change.Start = min(p.change.Start, allowed-p.change.StartPrevious)
}

func moveReason(moving []*Replica) string {
	for _, r := range moving {
		if r.LeavingNode != "" {
			return fmt.Sprintf("moving %s, because node %s is drained", formatReplicaCount(len(moving)), r.LeavingNode)
		}
	}
	return fmt.Sprintf("moving %s to free nodes for a long-pending job", formatReplicaCount(len(moving)))
}

// isNewRevisionStable reports whether all available replicas of the new revision have been ready
// for minReadyDuration.
func (p *reconcilePass) isNewRevisionStable() bool {
	since := int64(0)
	for _, r := range p.current {
		if r.isAvailable() {
			since = max(since, r.Job.GetReplica().GetReadyMs())
		}
	}
	left := since + minReadyDuration.Milliseconds() - p.NowMS
	if left > 0 {
		p.requeueAfter(time.Duration(left) * time.Millisecond)
	}
	return left <= 0
}

func wasEverReady(r *Replica) bool { return r.Job.GetReplica().GetReadyMs() > 0 }

// isPersistentlyUnavailable reports whether r is unavailable, other than briefly failing its health
// check within unreadyGracePeriod.
func (p *reconcilePass) isPersistentlyUnavailable(r *Replica) bool {
	if r.isAvailable() {
		return false
	}
	since, placed := p.service.unreadySince[r.Job.GetId()]
	if placed && !r.Unreachable && wasEverReady(r) && p.Now-since < unreadyGracePeriod {
		p.requeueAfter(since + unreadyGracePeriod - p.Now)
		return false
	}
	return true
}

// runTrialReplicas runs the given number of replicas of the new revision, in addition to the full
// count of the old revision.
func (p *reconcilePass) runTrialReplicas(few int) {
	if p.retireMoved(p.current, countAvailable(p.current)-few) || p.retireMoved(p.old, countAvailable(p.old)-p.desired) {
		return
	}
	p.startReplicas(few - countStaying(p.current))
	p.retireSurplus(p.current, few)
	if p.status.GetPrevious() != nil {
		c := p.crashHistoryFor(p.status.GetPreviousRevision())
		if n := p.allowedStarts(p.countMissingOld(), p.old, c); n > 0 {
			p.change.StartPrevious = int32(n)
			p.setReasonIfEmpty(p.startReason(c, p.old))
		}
	}
	p.retireOldSurplus()
}

// startReplicas starts up to missing replicas of the newest revision, subject to crash backoff.
func (p *reconcilePass) startReplicas(missing int) {
	if missing <= 0 || p.spec.GetWeights() != nil && p.status.GetWeights().GetCurrent() == nil {
		return
	}
	c := p.crashHistoryFor(p.status.GetRevision())
	if n := p.allowedStarts(missing, p.current, c); n > 0 {
		p.change.Start = int32(n)
		p.setReasonIfEmpty(p.startReason(c, p.current))
	}
}

// replacementReason returns the reason for replacing old replicas. After a rollback, the rollback
// reason is kept, because users will look for it.
func (p *reconcilePass) replacementReason() string {
	if p.isRollback() {
		return p.status.GetReason()
	}
	return fmt.Sprintf("revision %d is replacing the previous revision", p.status.GetRevision())
}

func (p *reconcilePass) startReason(c crashHistory, replicas []*Replica) string {
	if c.backoffJustExpired(p.NowMS) {
		return c.describe()
	}
	for _, r := range replicas {
		if r.Unreachable {
			return fmt.Sprintf("replacing replica %s, because its node is unreachable", r.Job.GetId())
		}
	}
	if moving := filterReplicas(replicas, isMoving); len(moving) > 0 {
		return moveReason(moving)
	}
	if len(p.old) > 0 {
		return p.replacementReason()
	}
	if p.desired == 0 {
		return fmt.Sprintf("starting one replica to test revision %d", p.status.GetRevision())
	}
	return fmt.Sprintf("the service needs %s", formatReplicaCount(p.desired))
}

// retireSurplus retires the replicas in excess of limit. Replicas on unreachable nodes are ignored
// until their nodes are reachable again. Moving replicas are ignored too.
func (p *reconcilePass) retireSurplus(replicas []*Replica, limit int) {
	staying := filterReplicas(replicas, isStaying)
	if n := len(staying) - limit; n > 0 {
		p.retireReplicas(staying, n)
		p.setReasonIfEmpty(fmt.Sprintf("the service needs %s but had %d", formatReplicaCount(limit), len(staying)))
	}
}
