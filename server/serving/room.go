package serving

import (
	"slices"
	"sort"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file selects the replicas that must stop so that a new replica can be placed.

// maxFitChecks is the number of calls of a FitCheck after which a search gives up.
const maxFitChecks = 256

// A FitCheck reports whether a new replica could be placed if the given replicas had ended.
type FitCheck func(ended []string) bool

// findRoom returns a set of candidates without which a new replica fits, once the replicas in
// leaving have ended. Every member of the set is necessary, and earlier candidates are preferred.
// ok is false if no set was found.
func findRoom(fits FitCheck, leaving, candidates []*Replica) (victims []*Replica, ok bool) {
	checks := 0
	isEnough := func(n int) bool {
		checks++
		return fits(replicaIDs(slices.Concat(leaving, victims, candidates[:n])))
	}
	n := len(candidates)
	if !isEnough(n) {
		return nil, false
	}
	// The last member of the shortest sufficient prefix is necessary.
	for n > 0 && !isEnough(0) {
		if checks >= maxFitChecks {
			return nil, false
		}
		n = sort.Search(n-1, func(last int) bool { return isEnough(last + 1) })
		victims = append(victims, candidates[n])
	}
	return victims, true
}

// CanUpdateWithoutDowntime reports whether a rollout can free the capacity for a new replica that
// does not start now, without stopping the last replica that serves requests.
func CanUpdateWithoutDowntime(replicas []Replica, fits FitCheck) bool {
	var unused, serving []*Replica
	for i := range replicas {
		r := &replicas[i]
		switch {
		case isServing(*r):
			serving = append(serving, r)
		case r.holdsCapacity():
			unused = append(unused, r)
		}
	}
	victims, ok := findRoom(fits, unused, serving)
	if len(victims) == 0 && len(unused) == 0 {
		return ok && len(serving) > 1 // the free capacity is held for another job
	}
	return ok && len(victims) < max(len(serving), 1)
}

// IsServing reports whether any of the replicas accepts requests.
func IsServing(replicas []Replica) bool { return slices.ContainsFunc(replicas, isServing) }

func isServing(r Replica) bool { return r.isAvailable() && state.IsActiveReplica(r.Job) }

// findRoomAmongOld calls findRoom for the old replicas, in retirement order. A replica that has
// only just failed its health check is not a candidate.
func (p *reconcilePass) findRoomAmongOld() (victims []*Replica, ok bool) {
	candidates := filterReplicas(p.old, func(r *Replica) bool {
		return r.holdsCapacity() && (r.isAvailable() || p.isPersistentlyUnavailable(r))
	})
	return findRoom(p.NewFitCheck(), p.leavingReplicas(), p.inRetirementOrder(candidates))
}

// leavingReplicas returns the old replicas that are about to release their capacity.
func (p *reconcilePass) leavingReplicas() (leaving []*Replica) {
	for i := range p.Replicas {
		r := &p.Replicas[i]
		isOld := r.Job.GetReplica().GetRevision() != p.status.GetRevision()
		if isOld && r.holdsCapacity() && !state.IsActiveReplica(r.Job) {
			leaving = append(leaving, r)
		}
	}
	return leaving
}

func (r *Replica) isPending() bool { return r.Job.GetState() == pb.JobState_JOB_STATE_PENDING }

// holdsCapacity reports whether stopping the replica would release resources.
func (r *Replica) holdsCapacity() bool { return !r.isPending() && !r.Unreachable }

// isStarting reports whether the replica is placed but not ready.
func (r *Replica) isStarting() bool { return r.holdsCapacity() && !r.isAvailable() }

func filterReplicas(replicas []*Replica, keep func(*Replica) bool) []*Replica {
	return slices.DeleteFunc(slices.Clone(replicas), func(r *Replica) bool { return !keep(r) })
}

func replicaIDs(replicas []*Replica) []string {
	ids := make([]string, len(replicas))
	for i, r := range replicas {
		ids[i] = r.Job.GetId()
	}
	return ids
}
