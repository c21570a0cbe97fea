package serving

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file decides when the replicas of a service change their weights. A replica is told to load a
// version only after its node has fetched and checked the version, so no engine waits for a transfer.

const (
	// maxWeightTrials is the number of replicas that may exit while they load a version, before the version
	// is rejected. One exit can have another cause.
	maxWeightTrials = 2
	// weightRetrialDelay is how long a second trial waits for the replica of the first trial to return.
	weightRetrialDelay = 30 * time.Second
)

// DecideWeights is like Decide for the weights of the service.
func (rc *Reconciler) DecideWeights(snapshot *ServiceSnapshot) (*pb.ChangeWeights, time.Duration) {
	if snapshot.Job.Spec.Service.GetWeights() == nil {
		return nil, 0
	}
	p := &weightsPass{reconcilePass: newReconcilePass(rc, snapshot), weights: snapshot.Job.Serving.Weights}
	p.order = &pb.ChangeWeights{JobId: p.Job.Id, Serial: p.weights.GetSerial()}
	switch {
	case p.weights.GetNext() != nil && (p.neverStarted() || p.cannotTryNext()):
		p.order.Accept = true
	case state.RestartsForWeights(p.Job):
		p.planRestart()
	default:
		p.planReloads()
	}
	if c := p.order; c.Accept || c.Restart || c.Reject != "" || len(c.Drain)+len(c.Load) > 0 {
		return c, p.requeueDelay
	}
	return nil, p.requeueDelay
}

type weightsPass struct {
	*reconcilePass
	weights *pb.WeightsStatus
	order   *pb.ChangeWeights
}

// neverStarted reports whether the replicas have only crashed with the current version, so that there is
// nothing to protect from the next version.
func (p *weightsPass) neverStarted() bool {
	return !p.weights.Proven && p.crashHistoryFor(p.status.Revision).consecutive > 0 && !slices.ContainsFunc(p.Replicas, func(r Replica) bool { return r.PlacedMS > 0 })
}

// cannotTryNext reports whether no replica has or can get the current version, which a trial needs.
func (p *weightsPass) cannotTryNext() bool {
	hasCurrent := func(r *Replica) bool { return r.Answers && !r.Unreachable && !state.HasOldWeights(p.Job, r.Job) }
	return p.WeightsUnreachable && p.weights.NextRevision == 0 && !slices.ContainsFunc(p.current, hasCurrent)
}

// canLoad reports whether r's engine runs, and r's node has the version that r needs next.
func (p *weightsPass) canLoad(r *Replica) bool {
	v := state.WantedWeights(p.Job, r.Job)
	return v != nil && r.Answers && !r.Unreachable && r.Job.Replica.Weights.Staged == v.Serial
}

// planRestart starts a rollout once a node has checked the next version. A rollback rejects the version.
func (p *weightsPass) planRestart() {
	if p.weights.GetNext() != nil && p.status.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		p.order.Accept = p.weights.NextRevision > 0
		p.order.Restart = slices.ContainsFunc(p.current, p.canLoad)
	}
}

func (p *weightsPass) planReloads() {
	var behind, upToDate []*Replica
	busy := false
	for _, r := range p.current {
		switch {
		case r.PlacedMS == 0 || r.Unreachable:
		case state.IsLoadingWeights(r.Job):
			busy = busy || r.isAvailable()
		case !p.canLoad(r):
		case r.Job.Replica.Weights.DrainIndex > 0:
			busy = true
			p.loadIfDrained(r)
		case !state.HasOldWeights(p.Job, r.Job):
			upToDate = append(upToDate, r)
		case !r.isAvailable(): // the replica has no requests to drain
			p.order.Load = append(p.order.Load, r.Job.Id)
		default:
			behind = append(behind, r)
		}
	}
	isRolling := p.spec.Weights.Update == pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING
	if p.weights.GetTrials() >= maxWeightTrials && !slices.ContainsFunc(p.current, p.isOnTrial) {
		p.order.Load, p.order.Reject = nil, fmt.Sprintf("%d replicas exited while they were loading the version", p.weights.Trials)
		return
	}
	if len(behind) == 0 && len(upToDate) > 0 && p.mayStartTrial() {
		behind = []*Replica{p.leastBusy(upToDate)}
	}
	switch {
	case !isRolling:
		for _, r := range behind {
			p.order.Load = append(p.order.Load, r.Job.Id)
		}
	case !busy && len(behind) > 0:
		p.order.Drain = []string{p.leastBusy(behind).Job.Id}
	}
}

func (p *weightsPass) isOnTrial(r *Replica) bool {
	return r.PlacedMS > 0 && r.Job.Replica.Weights.GetTarget().GetSerial() == p.weights.Next.Serial
}

// mayStartTrial reports whether a first replica may load the next version.
func (p *weightsPass) mayStartTrial() bool {
	if slices.ContainsFunc(p.current, func(r *Replica) bool { return p.isOnTrial(r) && !r.Unreachable }) {
		return false
	}
	retryMS := p.weights.ChangedMs + weightRetrialDelay.Milliseconds()
	if p.weights.Trials > 0 && countAvailable(p.current) < p.desired && p.NowMS < retryMS {
		p.requeueAt(retryMS)
		return false
	}
	return true
}

func (p *weightsPass) leastBusy(replicas []*Replica) *Replica {
	return slices.MinFunc(replicas, func(a, b *Replica) int {
		return cmp.Compare(p.Traffic.StatsForReplica(a.Job.Id).Outstanding, p.Traffic.StatsForReplica(b.Job.Id).Outstanding)
	})
}

func (p *weightsPass) loadIfDrained(r *Replica) {
	if w := r.Job.Replica.Weights; p.isDrained(r, w.DrainIndex, w.DrainMs) {
		p.order.Load = append(p.order.Load, r.Job.Id)
	}
}

// explainWeights adds the state of the service's weights to x.
func (p *reconcilePass) explainWeights(x *pb.Explanation) {
	spec, w := p.spec.GetWeights(), p.status.GetWeights()
	if spec == nil {
		return
	}
	switch {
	case w.GetCurrent() != nil:
		x.Reason += fmt.Sprintf("; the weights are at version %d", w.Current.Number)
	case state.RunOwnerID(p.Job) != "":
		x.Reason = "waiting for a dependency of job " + state.RunOwnerID(p.Job) + " to publish the first weights"
		x.Remedy = "to see the dependencies, run: llmos why " + state.RunOwnerID(p.Job)
	default:
		x.Reason = "waiting for job " + spec.Job + " to save the first weights"
		x.Remedy = "to serve a base model until then, set service.weights.initial"
	}
	if p.WeightsUnreachable {
		x.Reason += "; no reachable node stores that version"
	}
	if w.GetRejectedReason() != "" {
		x.Reason += fmt.Sprintf("; version %d was rejected: %s", w.RejectedNumber, w.RejectedReason)
	}
	if w.GetNext() != nil {
		x.Reason += fmt.Sprintf("; a first replica has not loaded version %d yet", w.Next.Number)
	}
	var behind []string
	for _, r := range p.current {
		if r.PlacedMS > 0 && state.HasOldWeights(p.Job, r.Job) {
			behind = append(behind, fmt.Sprintf("%s (version %d)", r.Job.Id, r.Job.Replica.Weights.Loaded.Number))
		}
	}
	if len(behind) > 0 {
		x.Details = append(x.Details, "replicas with other weights: "+strings.Join(behind, ", "))
	}
}
