package serving

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file decides which replicas a service can give up for another service. The scheduler selects
// among those replicas.

const (
	defaultMinResidence = time.Minute
	// minIdleTime is how long a replica must have had no request to count as idle. It covers the
	// delay of traffic reports and the pause between a client's consecutive requests.
	minIdleTime = 5 * time.Second
)

// IdleReplica is a ready replica that has no requests.
type IdleReplica struct {
	JobID       string
	Idle        time.Duration // time since the last request, or since the replica became ready
	StoppableMS int64         // earliest time at which the replica may be stopped, in Unix milliseconds
}

// IdleReplicas returns the idle replicas of a service, and the number of replicas that the service
// can lose without going below its minimum. No replica is idle while a request waits for the
// service, or while the requests at any gateway are unknown.
func (s *ServiceSnapshot) IdleReplicas() (idle []IdleReplica, surplus int) {
	p := newReconcilePass(nil, s)
	surplus = min(countAvailable(p.current)+countAvailable(p.old), p.desired) - int(p.spec.GetReplicasMin())
	if surplus <= 0 || s.Traffic.HasWaitingRequests(s.Job.GetId(), s.Now) {
		return nil, 0
	}
	residence := durationOrDefault(p.spec.GetScale().GetMinResidenceMs(), defaultMinResidence)
	for _, r := range slices.Concat(p.current, p.old) {
		id, readyMS := r.Job.GetId(), r.Job.GetReplica().GetReadyMs()
		if !r.isAvailable() || !s.Traffic.IsReplicaDrained(id, 0, s.Now) {
			continue
		}
		since := min(s.Traffic.timeSinceLastRequest(id, s.Now), time.Duration(s.NowMS-readyMS)*time.Millisecond)
		idle = append(idle, IdleReplica{JobID: id, Idle: max(since, 0),
			StoppableMS: max(readyMS+residence.Milliseconds(), s.NowMS+(minIdleTime-since).Milliseconds())})
	}
	return idle, surplus
}

// Yield returns the change that retires the given idle replicas for the service forService. The
// change also lowers the desired count, so that the service does not replace the replicas.
func (s *ServiceSnapshot) Yield(ids []string, forService string) *pb.ChangeReplicas {
	p := newReconcilePass(nil, s)
	placed := countMatching(slices.Concat(p.current, p.old), func(r *Replica) bool { return r.PlacedMS > 0 && !r.Unreachable })
	p.change.Replicas = max(int32(min(placed-len(ids), p.desired)), p.spec.GetReplicasMin())
	p.change.Retire = ids
	p.change.YieldTo = forService
	p.change.Reason = "stopped idle replicas to free capacity for " + forService
	return p.change
}
