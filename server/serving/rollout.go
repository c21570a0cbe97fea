package serving

import (
	"fmt"
	"math"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// advanceRollout moves the rollout to the next state once the current state is complete.
func (p *reconcilePass) advanceRollout() {
	revision := p.status.GetRevision()
	switch state := p.status.GetRollout(); {
	case !p.isRollingOut():
	case p.isReplaced() && p.isRollback():
		p.setRolloutState(pb.RolloutState_ROLLOUT_STATE_DONE, p.status.GetReason())
	case p.isReplaced() && !p.isNewRevisionStable():
	case p.isReplaced():
		p.setRolloutState(pb.RolloutState_ROLLOUT_STATE_DONE, fmt.Sprintf("the rollout of revision %d is complete", revision))
	case state == pb.RolloutState_ROLLOUT_STATE_CANARY && !p.hasCanaryBaseline():
		p.setRolloutState(pb.RolloutState_ROLLOUT_STATE_ROLLING, fmt.Sprintf("skipping the canary trial of revision %d, because no old replicas remain for comparison", revision))
	case state == pb.RolloutState_ROLLOUT_STATE_CANARY:
		if good := p.canaryPromotionReason(); good != "" {
			p.setRolloutState(pb.RolloutState_ROLLOUT_STATE_ROLLING, good)
		}
	}
}

// isRollingOut reports whether a rollout is in progress and this pass has not completed it.
func (p *reconcilePass) isRollingOut() bool {
	state := p.status.GetRollout()
	inProgress := state == pb.RolloutState_ROLLOUT_STATE_CANARY || state == pb.RolloutState_ROLLOUT_STATE_ROLLING
	return inProgress && p.change.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE
}

// targetCount returns the number of replicas that the newest revision needs. A service that has
// scaled to zero tests a new revision with one replica.
func (p *reconcilePass) targetCount() int {
	if p.isRollingOut() && !p.isRollback() {
		return max(p.desired, 1)
	}
	return p.desired
}

// isReplaced reports whether only the newest revision remains, and all of its replicas are
// available. Once one replica is available, the replicas that lack capacity are not awaited.
func (p *reconcilePass) isReplaced() bool {
	if len(p.old) > 0 {
		return false
	}
	settled := countAvailable(p.current)
	if settled > 0 && settled < p.targetCount() && !p.hasJustReleased() {
		settled += countMatching(p.current, p.lacksCapacity)
	}
	return settled >= p.targetCount()
}

func (p *reconcilePass) setRolloutState(to pb.RolloutState, reason string) {
	p.change.Rollout = to
	p.setReasonIfEmpty(reason)
}

// isRollback reports whether the newest revision was created by a rollback.
func (p *reconcilePass) isRollback() bool {
	return p.status.GetFailedRevision() > 0 && p.status.GetFailedRevision()+1 == p.status.GetRevision()
}

// rollBackIfFailing requests a rollback if the revision being rolled out is failing, unless
// rollout.keep is set. It reports whether a rollback was requested.
func (p *reconcilePass) rollBackIfFailing() bool {
	if p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_DONE || p.status.GetPrevious() == nil {
		return false
	}
	reason := p.rolloutFailureReason()
	failsRequests := false
	if reason == "" && p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY {
		reason = p.canaryFailureReason()
		failsRequests = reason != ""
	}
	if reason == "" {
		return false
	}
	if p.spec.GetRollout().GetKeep() {
		p.setReasonIfEmpty(fmt.Sprintf("revision %d is failing, but rollout.keep prevents a rollback: %s", p.status.GetRevision(), reason))
		return false
	}
	p.change.Back, p.change.Reason = true, fmt.Sprintf("revision %d was rolled back: %s", p.status.GetRevision(), reason)
	p.change.AllowFewerReplicas = failsRequests // a bad canary is worse than a missing replica
	return true
}

// rolloutFailureReason returns why the replicas of the new revision do not become ready, or "".
func (p *reconcilePass) rolloutFailureReason() string {
	if c := p.crashHistoryFor(p.status.GetRevision()); c.consecutive >= crashLoopThreshold {
		return c.describe()
	}
	progress := ProgressDeadline(p.spec)
	for _, r := range p.current {
		since, unready := p.service.unreadySince[r.Job.GetId()]
		if !unready || r.Unreachable {
			continue
		}
		if left := since + progress - p.Now; left > 0 {
			p.requeueAfter(left)
			continue
		}
		text := fmt.Sprintf("replica %s did not become ready within %s", r.Job.GetId(), progress)
		if reason := r.Job.GetReplica().GetReason(); reason != "" {
			text += ": " + reason
		}
		return text
	}
	return p.unschedulableReason()
}

const (
	minCanaryRequests   = 20 // per revision, before the revisions are compared
	canaryTimeoutFactor = 10 // wait up to this multiple of canary_time for minCanaryRequests
	minCanaryFailures   = 3  // minimum failures for a higher error rate to count
	// minCanaryFailuresAtLowTraffic is the number of failures that is enough without
	// minCanaryRequests, because gateways send few requests to a failing replica.
	minCanaryFailuresAtLowTraffic = 5
	maxCanaryLatencyRatio         = 2                      // limit on time to first byte, relative to the old revision
	canaryLatencySlack            = 100 * time.Millisecond // added to that limit, so that small differences are ignored
	canaryConfidenceSigmas        = 2                      // standard errors above the error limit that fail a canary early
)

// hasCanaryBaseline reports whether old replicas exist with which the canaries can be compared. An
// old replica that serves no requests counts only until a canary is available.
func (p *reconcilePass) hasCanaryBaseline() bool {
	hasCanary := countAvailable(p.current) > 0
	return slices.ContainsFunc(p.old, func(r *Replica) bool {
		return !hasCanary || r.Unreachable || !p.isPersistentlyUnavailable(r)
	})
}

// canaryBaseline holds the request counters from the start of a canary comparison.
type canaryBaseline struct {
	started bool
	since   time.Duration
	base    map[string]ReplicaStats // by replica job ID
}

// canaryStats returns the request statistics of the new and old revisions since all canaries became
// available, and the length of that period. ok is false until all canaries are available.
func (p *reconcilePass) canaryStats() (canary, old ReplicaStats, span time.Duration, ok bool) {
	w := &p.service.canary
	all := append(append([]*Replica(nil), p.current...), p.old...)
	if !w.started {
		if countAvailable(p.current) == 0 || countAvailable(p.current) < int(p.spec.GetRollout().GetCanary()) {
			return ReplicaStats{}, ReplicaStats{}, 0, false
		}
		*w = canaryBaseline{started: true, since: p.Now, base: map[string]ReplicaStats{}}
		for _, r := range all {
			w.base[r.Job.GetId()] = p.Traffic.StatsForReplica(r.Job.GetId())
		}
	}
	for i, r := range all {
		sum := &old
		if i < len(p.current) {
			sum = &canary
		}
		now, previous := p.Traffic.StatsForReplica(r.Job.GetId()), w.base[r.Job.GetId()]
		sum.Ended += now.Ended - previous.Ended
		sum.Failed += now.Failed - previous.Failed
		sum.FirstByte += now.FirstByte - previous.FirstByte
	}
	p.requeueAfter(time.Second)
	return canary, old, p.Now - w.since, true
}

// canaryFailureReason returns why the canaries have failed, or "" if there is no evidence of
// failure yet.
func (p *reconcilePass) canaryFailureReason() string {
	canary, old, span, ok := p.canaryStats()
	few := canary.Ended < minCanaryRequests
	if !ok || few && canary.Failed < minCanaryFailuresAtLowTraffic {
		return ""
	}
	limit := p.spec.GetRollout().GetErrorsMax()
	if limit <= 0 {
		limit = defaultMaxErrorRate
	}
	over := !few && span >= durationOrDefault(p.spec.GetRollout().GetCanaryMs(), defaultCanaryDuration)
	share, before := canary.errorRate(), old.errorRate()
	excess := share - before - limit
	if canary.Failed >= minCanaryFailures && excess > 0 && (over || excess > canaryConfidenceSigmas*math.Sqrt(share*(1-share)/float64(canary.Ended))) {
		return fmt.Sprintf("%.0f%% of %d canary requests failed, compared with %.0f%% on the old replicas", 100*share, canary.Ended, 100*before)
	}
	if old.Ended < minCanaryRequests || !over {
		return ""
	}
	if slow, baseline := canary.meanTimeToFirstByte(), old.meanTimeToFirstByte(); slow > maxCanaryLatencyRatio*baseline+canaryLatencySlack {
		return fmt.Sprintf("the canary's mean time to first byte is %s, compared with %s on the old replicas", slow.Round(time.Millisecond), baseline.Round(time.Millisecond))
	}
	return ""
}

// canaryPromotionReason returns why the canary phase is complete, or "" if the phase must continue.
func (p *reconcilePass) canaryPromotionReason() string {
	canary, _, span, ok := p.canaryStats()
	duration := durationOrDefault(p.spec.GetRollout().GetCanaryMs(), defaultCanaryDuration)
	switch {
	case !ok || span < duration:
		return ""
	case canary.Ended >= minCanaryRequests:
		return fmt.Sprintf("revision %d passed its canary trial: %d of %d requests failed", p.status.GetRevision(), canary.Failed, canary.Ended)
	case span >= canaryTimeoutFactor*duration:
		return fmt.Sprintf("promoting revision %d, although the canary received only %d requests in %s", p.status.GetRevision(), canary.Ended, span.Truncate(time.Second))
	}
	return ""
}

// errorRate returns the fraction of finished requests that failed.
func (s ReplicaStats) errorRate() float64 { return float64(s.Failed) / float64(max(s.Ended, 1)) }

func (s ReplicaStats) meanTimeToFirstByte() time.Duration {
	return s.FirstByte / time.Duration(max(s.Ended, 1))
}

// ProgressDeadline returns the time within which a new replica must become ready.
func ProgressDeadline(spec *pb.ServiceSpec) time.Duration {
	return durationOrDefault(spec.GetRollout().GetProgressMs(), defaultProgressDeadline)
}
