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
	drain := durationOrDefault(p.spec.GetDrainMs(), defaultDrainTimeout).Milliseconds()
	for _, r := range p.retiring {
		if len(p.change.Stop) == maxChangesPerDecision {
			p.requeueAfter(time.Millisecond)
			return
		}
		status := r.Job.GetReplica()
		quiet := status.GetRetireMs() + minDrainWithoutGateways.Milliseconds()
		switch {
		case status.GetReadyMs() == 0, r.Job.GetState() == pb.JobState_JOB_STATE_PENDING, // never ready or not running, so there is nothing to drain
			p.NowMS >= status.GetRetireMs()+drain,
			p.Traffic.IsReplicaDrained(r.Job.GetId(), status.GetRetireIndex(), p.Now) && (p.NowMS >= quiet || p.Traffic.ActiveGatewayCount(p.Now) > 0):
			p.change.Stop = append(p.change.Stop, r.Job.GetId())
		default:
			p.requeueAfter(drainPollInterval)
		}
	}
}
