package serving

import (
	"cmp"
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Explain describes the state of a service: the main reason, a remedy and details. waits returns
// the explanation for a pending replica job.
func (rc *Reconciler) Explain(snapshot *ServiceSnapshot, waits func(jobID string) *pb.Explanation) *pb.Explanation {
	d := newReconcilePass(rc, snapshot)
	x := &pb.Explanation{}
	d.explain(x, waits)
	if d.status.GetReason() != "" {
		x.Details = append(x.Details, "the last decision: "+d.status.GetReason())
	}
	x.Details = append(x.Details, d.serviceView().Next)
	return x
}

func (p *reconcilePass) explain(x *pb.Explanation, waits func(string) *pb.Explanation) {
	ready := countAvailable(p.current) + countAvailable(p.old)
	summary := fmt.Sprintf("%d of %s answer", ready, formatReplicaCount(p.desired))
	rollingOut := p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY || p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_ROLLING
	short := ready < p.desired || rollingOut
	all := append(append([]*Replica(nil), p.current...), p.old...)
	if c := p.crashHistoryFor(p.status.GetRevision()); c.consecutive > 0 && short && countAvailable(p.current) < p.desired {
		x.Reason, x.Remedy = summary+": "+c.describe(), "llmos logs "+c.newest.GetId()+" shows what it wrote"
		if c.backoffUntilMS > 0 {
			x.Details = append(x.Details, fmt.Sprintf("the next one starts in %s", (time.Duration(c.backoffUntilMS-p.NowMS)*time.Millisecond).Round(time.Second)))
		}
		return
	}
	for _, r := range all {
		if r.Job.GetState() == pb.JobState_JOB_STATE_PENDING && short {
			reason := waits(r.Job.GetId())
			x.Reason, x.Remedy = fmt.Sprintf("%s: replica %s waits for a place: %s", summary, r.Job.GetId(), reason.GetReason()), cmp.Or(p.singleReplicaRemedy(), reason.GetRemedy())
			x.Details, x.ExpectedStartMs = reason.GetDetails(), reason.GetExpectedStartMs()
			return
		}
	}
	for _, r := range all {
		if !short {
			break
		}
		if r.Unreachable {
			x.Reason, x.Remedy = fmt.Sprintf("%s: the node of replica %s does not answer", summary, r.Job.GetId()), "llmos nodes shows which nodes do not answer"
			return
		}
		if !r.isAvailable() {
			x.Reason, x.Remedy = fmt.Sprintf("%s: replica %s does not answer yet", summary, r.Job.GetId()), "llmos logs "+r.Job.GetId()+" shows how far it is"
			if reason := r.Job.GetReplica().GetReason(); reason != "" {
				x.Reason += ": " + reason
			}
			return
		}
	}
	for _, r := range all {
		if r.isAvailable() && p.Traffic.IsUnresponsive(r.Job.GetId(), p.Now) {
			x.Reason = fmt.Sprintf("replica %s answers its check and no request; others get them", r.Job.GetId())
			x.Remedy = "llmos logs " + r.Job.GetId() + " shows what it did last"
			return
		}
	}
	switch {
	case p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY:
		x.Reason = fmt.Sprintf("revision %d is tried on %s beside the one before", p.status.GetRevision(), formatReplicaCount(len(p.current)))
	case rollingOut:
		x.Reason = fmt.Sprintf("revision %d takes over: %d of %s are of it", p.status.GetRevision(), countAvailable(p.current), formatReplicaCount(p.desired))
	case p.desired == 0:
		x.Reason, x.Remedy = "it sleeps, because no request came", "a request wakes it"
	default:
		x.Reason = summary
	}
}

// View returns the traffic of a service and the conditions for the next scaling step.
func (rc *Reconciler) View(snapshot *ServiceSnapshot) *pb.ServiceView {
	return newReconcilePass(rc, snapshot).serviceView()
}

func (p *reconcilePass) serviceView() *pb.ServiceView {
	v := p.Traffic.ServiceView(p.Job.GetId(), p.Now)
	v.Ready = int32(countAvailable(p.current) + countAvailable(p.old))
	v.Next = p.service.scaler.describeNextScaling(p.spec, p.desired)
	return v
}

// describeNextScaling describes the conditions under which the service will scale up or down.
func (a *Autoscaler) describeNextScaling(spec *pb.ServiceSpec, replicas int) string {
	minReplicas, limit := int(spec.GetReplicasMin()), int(spec.GetReplicasMax())
	switch {
	case minReplicas == limit:
		return fmt.Sprintf("it always has %s", formatReplicaCount(minReplicas))
	case replicas == 0:
		return "a request wakes it"
	}
	text := fmt.Sprintf("its requests need %.1f replicas", a.longTermNeed.value())
	if replicas < limit {
		text += fmt.Sprintf(", and above %.1f it gets another one", float64(replicas)*(1+scaleUpTolerance))
	} else {
		text += fmt.Sprintf(", and it has at most %d", limit)
	}
	after := max(a.scaleDownBackoff, 1) * durationOrDefault(spec.GetScale().GetDownAfterMs(), defaultScaleDownDelay)
	switch {
	case replicas > max(minReplicas, 1):
		return text + fmt.Sprintf("; one goes when fewer would have been enough for %s", after)
	case minReplicas == 0:
		return text + fmt.Sprintf("; it sleeps when no request has come for %s", durationOrDefault(spec.GetScale().GetSleepAfterMs(), defaultScaleToZeroDelay))
	}
	return text
}
