package serving

import (
	"fmt"

	"llmos/fsm/state"
)

// This file keeps a rollout from stopping ready replicas that it cannot replace.

// A Shortfall predicts that an update or a drain leaves a service with fewer ready replicas.
type Shortfall struct {
	Ready   int    // replicas that remain
	Desired int    // replicas that the service requests
	Cause   string // why a further replica cannot start
}

// String returns a text such as "2 of 4 replicas (CAUSE)".
func (s *Shortfall) String() string {
	return fmt.Sprintf("%d of %s (%s)", s.Ready, formatReplicaCount(s.Desired), s.Cause)
}

// A Replacement lists what must happen so that a service keeps its number of ready replicas.
type Replacement struct {
	Staying int      // placed replicas that remain
	Missing int      // new replicas that must start
	Ending  []string // IDs of the replicas that release their capacity
}

// PlanReplacement returns the replacement of the replicas for which stays is false.
func PlanReplacement(replicas []Replica, desired int, stays func(*Replica) bool) Replacement {
	var plan Replacement
	lost := 0
	for i := range replicas {
		r := &replicas[i]
		switch {
		case !r.holdsCapacity():
		case state.IsActiveReplica(r.Job) && stays(r):
			plan.Staying++
		default:
			plan.Ending = append(plan.Ending, r.Job.GetId())
			if isServing(*r) {
				lost++
			}
		}
	}
	plan.Missing = max(0, min(lost, desired-plan.Staying))
	return plan
}

// wouldShrink reports whether the rollout would end with fewer ready replicas than the user
// accepts, and records the prediction. A job waits for the new weights of its own service, so that
// rollout always proceeds.
func (p *reconcilePass) wouldShrink() bool {
	if p.status.GetAllowFewerReplicas() || p.restartsForOwner() {
		return false
	}
	p.service.capacity.shortfall = p.PredictShortfall()
	return p.service.capacity.shortfall != nil
}

// shortfallRemedy returns advice for a rollout that a shortfall blocks, or "".
func (p *reconcilePass) shortfallRemedy() string {
	shortfall := p.service.capacity.shortfall
	if shortfall == nil {
		return ""
	}
	return fmt.Sprintf("free more capacity; to finish the update with %d of %s, run: llmos serve --allow-fewer-replicas FILE",
		shortfall.Ready, formatReplicaCount(shortfall.Desired))
}
