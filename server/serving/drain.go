package serving

import (
	"time"

	pb "llmos/proto/llmos/v1"
)

// minDrainWithoutGateways is the minimum drain time while no gateway is reporting, because a
// gateway may have just started.
const minDrainWithoutGateways = 2 * time.Second

// drainPollInterval is how often a retiring replica is checked for remaining requests.
const drainPollInterval = 250 * time.Millisecond

// stopDrainedReplicas stops the retiring replicas that have no requests left or whose drain timeout
// has expired.
func (p *reconcilePass) stopDrainedReplicas() {
	for _, r := range p.retiring {
		if len(p.change.Stop) == maxChangesPerDecision {
			p.requeueAfter(time.Millisecond)
			return
		}
		status := r.Job.GetReplica()
		// A replica that was never ready or is not running has nothing to drain.
		if status.GetReadyMs() == 0 || r.Job.GetState() == pb.JobState_JOB_STATE_PENDING || p.isDrained(r, status.GetRetireIndex(), status.GetRetireMs()) {
			p.change.Stop = append(p.change.Stop, r.Job.GetId())
		}
	}
}

// isDrained reports whether a replica that has had no new requests since the given log index and time
// has no requests left, or has reached its drain timeout. If not, it requests another pass.
func (p *reconcilePass) isDrained(r *Replica, index uint64, sinceMS int64) bool {
	isQuiet := p.NowMS >= sinceMS+minDrainWithoutGateways.Milliseconds() || p.Traffic.ActiveGatewayCount(p.Now) > 0
	if p.NowMS >= sinceMS+durationOrDefault(p.spec.GetDrainMs(), defaultDrainTimeout).Milliseconds() || isQuiet && p.Traffic.IsReplicaDrained(r.Job.GetId(), index, p.Now) {
		return true
	}
	p.requeueAfter(drainPollInterval)
	return false
}
