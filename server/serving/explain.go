package serving

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Explain describes the state of a service: the main reason, a remedy and details. waits returns
// the explanation for a pending replica job. startsAlone reports whether a pending replica would
// start if the service's other replicas stopped.
func (rc *Reconciler) Explain(snapshot *ServiceSnapshot, waits func(jobID string) *pb.Explanation, startsAlone func(jobID string) bool) *pb.Explanation {
	d := newReconcilePass(rc, snapshot)
	x := &pb.Explanation{}
	described := d.explain(x, waits, startsAlone)
	d.addLastProbes(x, described)
	d.explainWeights(x)
	if d.status.GetReason() != "" {
		x.Details = append(x.Details, "last scaling or rollout decision: "+d.status.GetReason())
	}
	x.Details = append(x.Details, d.serviceView().Next)
	return x
}

// addLastProbes adds the failing probes of the replicas other than described, which may be nil. The
// reason contains at least one failing probe afterwards, and the details list the others.
func (p *reconcilePass) addLastProbes(x *pb.Explanation, described *Replica) {
	failing := slices.DeleteFunc(slices.Concat(p.current, p.old), func(r *Replica) bool { return r.LastProbe == "" || r.Unreachable })
	shown := slices.Index(failing, described)
	for i, r := range failing {
		text := fmt.Sprintf("replica %s is not ready: %s", r.Job.GetId(), r.LastProbe)
		if i == 0 && shown < 0 {
			x.Reason += "; " + text
		} else if i != shown {
			x.Details = append(x.Details, text)
		}
	}
}

// explain sets the main reason and remedy. It returns the replica whose readiness the reason
// describes, or nil.
func (p *reconcilePass) explain(x *pb.Explanation, waits func(string) *pb.Explanation, startsAlone func(string) bool) *Replica {
	ready := p.countServing()
	summary := fmt.Sprintf("%d of %s ready", ready, formatReplicaCount(p.desired))
	rollingOut := p.isRollingOut()
	short := ready < p.desired || rollingOut
	all := append(append([]*Replica(nil), p.current...), p.old...)
	if moving := filterReplicas(all, isMoving); len(moving) > 0 {
		summary += ", " + moveReason(moving)
		short = true
	}
	if c := p.crashHistoryFor(p.status.GetRevision()); c.consecutive > 0 && short && countAvailable(p.current) < p.targetCount() {
		x.Reason, x.Remedy = summary+": "+c.describe(), "to see the replica's output, run: llmos logs "+c.newest.GetId()
		if c.backoffUntilMS > 0 {
			x.Details = append(x.Details, fmt.Sprintf("the next replica starts in %s", (time.Duration(c.backoffUntilMS-p.NowMS)*time.Millisecond).Round(time.Second)))
		}
		return nil
	}
	for _, r := range all {
		if r.Job.GetState() == pb.JobState_JOB_STATE_PENDING && short {
			reason := waits(r.Job.GetId())
			x.Reason, x.Remedy = fmt.Sprintf("%s: replica %s is pending: %s", summary, r.Job.GetId(), reason.GetReason()), cmp.Or(p.shortfallRemedy(), p.stopFirstRemedy(r, startsAlone), reason.GetRemedy())
			x.Details, x.ExpectedStartMs = reason.GetDetails(), reason.GetExpectedStartMs()
			x.Blocker = &pb.Blocker{Kind: pb.BlockerKind_BLOCKER_KIND_PENDING_REPLICA, JobId: r.Job.GetId()}
			return nil
		}
	}
	for _, r := range all {
		if !short {
			break
		}
		if r.Unreachable {
			x.Reason, x.Remedy = fmt.Sprintf("%s: the node of replica %s is unreachable", summary, r.Job.GetId()), "to see which nodes are unreachable, run: llmos nodes"
			return nil
		}
		if !r.isAvailable() {
			x.Reason, x.Remedy = fmt.Sprintf("%s: replica %s is not ready yet", summary, r.Job.GetId()), "to see the replica's progress, run: llmos logs "+r.Job.GetId()
			if reason := cmp.Or(r.LastProbe, r.Job.GetReplica().GetReason()); reason != "" {
				x.Reason += ": " + reason
			}
			return r
		}
	}
	for _, r := range all {
		if r.isAvailable() && p.Traffic.IsUnresponsive(r.Job.GetId(), p.Now) {
			x.Reason = fmt.Sprintf("replica %s passes its health check but does not respond to requests; requests are routed to other replicas", r.Job.GetId())
			x.Remedy = "to see the replica's output, run: llmos logs " + r.Job.GetId()
			return nil
		}
	}
	switch {
	case p.status.GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY:
		x.Reason = fmt.Sprintf("revision %d is running as a canary on %s, alongside the previous revision", p.status.GetRevision(), formatReplicaCount(len(p.current)))
	case rollingOut:
		x.Reason = fmt.Sprintf("rolling out revision %d: %d of %s updated", p.status.GetRevision(), countAvailable(p.current), formatReplicaCount(p.targetCount()))
	case p.desired == 0:
		x.Reason, x.Remedy = "scaled to zero, because the service received no requests", "the next request starts a replica"
		if other := p.status.GetYieldedTo(); other != "" {
			x.Reason = "scaled to zero, because the service was idle and service " + other + " needed the capacity"
		}
	case p.scaleMetricState() == pb.ScaleMetricState_SCALE_METRIC_STATE_MISSING:
		x.Reason = fmt.Sprintf("%s; no replica exports the metric %s", summary, p.spec.GetScale().GetMetric())
		x.Remedy = "check service.scale.metric against the names on the replicas' /metrics page"
	default:
		x.Reason = summary
	}
	return nil
}

// View returns the traffic of a service and the conditions for the next scaling step.
func (rc *Reconciler) View(snapshot *ServiceSnapshot) *pb.ServiceView {
	return newReconcilePass(rc, snapshot).serviceView()
}

func (p *reconcilePass) serviceView() *pb.ServiceView {
	v := p.Traffic.ServiceView(p.Job.GetId(), p.Now)
	v.Ready = int32(countAvailable(p.current) + countAvailable(p.old))
	v.ScaleMetric = p.scaleMetricState()
	v.Next = p.service.scaler.describeNextScaling(p.spec, p.desired)
	return v
}

func (p *reconcilePass) scaleMetricState() pb.ScaleMetricState {
	if p.spec.GetScale().GetMetric() == "" {
		return pb.ScaleMetricState_SCALE_METRIC_STATE_UNSPECIFIED
	}
	return p.Traffic.scaleMetricState(p.Job.GetId(), p.Now)
}

// describeNextScaling describes the conditions under which the service will scale up or down.
func (a *Autoscaler) describeNextScaling(spec *pb.ServiceSpec, replicas int) string {
	minReplicas, limit := int(spec.GetReplicasMin()), int(spec.GetReplicasMax())
	switch {
	case minReplicas == limit:
		return fmt.Sprintf("the service is fixed at %s", formatReplicaCount(minReplicas))
	case replicas == 0:
		return "the next request starts a replica"
	case a.metricMissingAt > 0 && a.metricMissingAt == a.lastEvalAt:
		return fmt.Sprintf("no replica exports the metric %s, so the service does not scale down while it receives requests", spec.GetScale().GetMetric())
	}
	text := fmt.Sprintf("the current load needs %.1f replicas", a.longTermNeed.value())
	if replicas < limit {
		text += fmt.Sprintf("; the service scales up above %.1f", float64(replicas)*(1+scaleUpTolerance))
	} else {
		text += fmt.Sprintf("; the service is at its maximum of %d", limit)
	}
	after := max(a.scaleDownBackoff, 1) * durationOrDefault(spec.GetScale().GetDownAfterMs(), defaultScaleDownDelay)
	switch {
	case replicas > max(minReplicas, 1):
		return text + fmt.Sprintf("; the service scales down after %s of lower load", after)
	case minReplicas == 0:
		return text + fmt.Sprintf("; the service scales to zero after %s without requests", durationOrDefault(spec.GetScale().GetSleepAfterMs(), defaultScaleToZeroDelay))
	}
	return text
}
