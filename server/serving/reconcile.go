package serving

import (
	"fmt"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// unreadyGracePeriod is how long a replica of an old revision may be unready before it is retired.
const unreadyGracePeriod = 10 * time.Second

// minReadyDuration is how long a new revision must be ready before the last old replica is retired,
// because some replicas crash soon after starting.
const minReadyDuration = 5 * time.Second

// reconcileReplicas starts and retires replicas until the desired number is available. During a
// rollout, the service runs extra replicas, and an old replica is retired only after a new replica
// has taken its place.
func (p *reconcilePass) reconcileReplicas() {
	surge := int(max(p.spec.GetRollout().GetSurge(), defaultSurge))
	switch {
	case len(p.old) == 0 && p.desired > 0 && slices.ContainsFunc(p.current, isMoving):
		p.moveReplicas()
	case len(p.old) == 0 || p.desired == 0:
		p.retireReplicas(p.old, len(p.old))
		p.startReplicas(p.targetCount() - countReachable(p.current))
		p.retireSurplus(p.current, p.targetCount())
	case p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY && p.change.Rollout == pb.RolloutState_ROLLOUT_STATE_UNSPECIFIED:
		p.runTrialReplicas(int(p.spec.GetRollout().GetCanary()))
	case countMatching(p.current, wasEverReady) == 0 && p.status.GetPrevious() != nil:
		p.runTrialReplicas(min(surge, p.desired)) // the new revision is unproven until a replica is ready
	default:
		spare := countAvailable(p.current) + countAvailable(p.old) - p.desired
		toRetire := max(0, min(countAvailable(p.old), spare))
		if toRetire > 0 && toRetire == countAvailable(p.old) && !p.isRollback() && !p.isNewRevisionStable() {
			toRetire-- // keep the last old replica until the new revision is stable
		}
		toRetire += countMatching(p.old, p.isPersistentlyUnavailable)
		p.retireReplicas(p.old, toRetire)
		p.startReplicas(min(p.desired-countReachable(p.current), p.desired+surge-countReachable(p.current)-max(countReachable(p.old)-toRetire, 0)))
		p.setReasonIfEmpty(p.replacementReason())
		p.retireSurplus(p.current, p.desired)
	}
}

func isMoving(r *Replica) bool { return r.Moving || r.LeavingNode != "" }

// moveReplicas starts a replacement for each moving replica. A moving replica that serves requests
// is retired only if the desired number of replicas is available without it.
func (p *reconcilePass) moveReplicas() {
	staying := slices.DeleteFunc(slices.Clone(p.current), isMoving)
	moving := filterReplicas(p.current, isMoving)
	spare := max(0, min(countAvailable(moving), countAvailable(p.current)-p.desired))
	missing, toRetire := p.desired-countReachable(staying), spare+countMatching(moving, p.isPersistentlyUnavailable)
	if missing > 0 || toRetire > 0 {
		p.setReasonIfEmpty(moveReason(moving))
	}
	p.retireReplicas(moving, toRetire)
	p.startReplicas(missing)
	p.retireSurplus(staying, p.desired)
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
	p.startReplicas(few - countReachable(p.current))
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
	if len(p.old) > 0 {
		return p.replacementReason()
	}
	if p.desired == 0 {
		return fmt.Sprintf("starting one replica to test revision %d", p.status.GetRevision())
	}
	return fmt.Sprintf("the service needs %s", formatReplicaCount(p.desired))
}

// retireSurplus retires the replicas in excess of limit. Replicas on unreachable nodes are ignored
// until their nodes are reachable again.
func (p *reconcilePass) retireSurplus(replicas []*Replica, limit int) {
	var reachable []*Replica
	for _, r := range replicas {
		if !r.Unreachable {
			reachable = append(reachable, r)
		}
	}
	if n := len(reachable) - limit; n > 0 {
		p.retireReplicas(reachable, n)
		p.setReasonIfEmpty(fmt.Sprintf("the service needs %s but had %d", formatReplicaCount(limit), len(reachable)))
	}
}
