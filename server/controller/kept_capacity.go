package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file computes the capacity that a service keeps during a rollout. That capacity is the
// difference between the service's peak allocation and its current allocation.

// keepCapacityFor is how long released capacity is kept at most. A new replica can take this long
// to load, and the next replica starts only afterward.
const keepCapacityFor = 30 * time.Minute

// rolloutHistory lists the attempts of a service's replicas during a rollout. It is derived from the
// state. The leader also remembers the entries, because the state keeps few finished replicas.
type rolloutHistory struct {
	startMS  int64
	attempts map[replicaEpoch]*replicaAttempt // nil outside a rollout
}

type replicaEpoch struct {
	jobID string
	epoch uint64
}

type replicaAttempt struct {
	revision uint64
	placedMS int64
	endedMS  int64 // 0 while some task holds resources
	evicted  bool  // another job or a drain took the resources
	tasks    []replicaTask
}

type replicaTask struct {
	scheduler.NodeAmount
	id string
}

// update records the current attempts of a service, and forgets attempts that no longer count.
func (h *rolloutHistory) update(st *state.State, service *pb.Job, nowMS int64) {
	status := service.GetServing()
	if service.GetState() != pb.JobState_JOB_STATE_RUNNING || status.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		*h = rolloutHistory{}
		return
	}
	if h.attempts == nil {
		*h = rolloutHistory{startMS: status.RolloutSinceMs, attempts: map[replicaEpoch]*replicaAttempt{}}
	}
	for r := range st.Children(service.Id) {
		// RolloutSinceMs restarts with each phase, so the first new replica marks the start.
		isNew := r.Replica.Revision > status.PreviousRevision
		if status.Previous == nil {
			isNew = r.Replica.Revision == status.FailedRevision
		}
		if isNew {
			h.startMS = min(h.startMS, r.SubmittedMs)
		}
		key := replicaEpoch{r.Id, r.Epoch}
		if a := st.Attempt(r.Id, r.Epoch); a != nil && h.attempts[key] == nil {
			h.attempts[key] = &replicaAttempt{revision: r.Replica.Revision, placedMS: a.PlacedMs, tasks: replicaTasks(st, r)}
		}
	}
	oldestMS := max(h.startMS, nowMS-keepCapacityFor.Milliseconds())
	for key, a := range h.attempts { // unordered: each entry is handled independently
		if record := st.Attempt(key.jobID, key.epoch); record != nil {
			a.endedMS = record.EndedMs
			a.evicted = record.Preempted
		} else if a.endedMS == 0 {
			a.endedMS = st.TimeMS()
		}
		if a.endedMS > 0 && a.endedMS < oldestMS {
			delete(h.attempts, key)
		}
	}
}

// replicaTasks returns the node and the request of each task of a replica's latest attempt.
func replicaTasks(st *state.State, replica *pb.Job) (tasks []replicaTask) {
	requests := map[string]scheduler.Amount{}
	for _, role := range schedulerinput.JobFromSpec(replica.Spec).Roles {
		single := scheduler.Job{Roles: []scheduler.Role{{Count: 1, Task: role.Task}}}
		requests[role.Name] = scheduler.AmountOf(single.Demand(nil))
	}
	for t := range st.JobTasks(replica.Id, replica.Epoch) {
		tasks = append(tasks, replicaTask{scheduler.NodeAmount{NodeID: t.NodeId, Amount: requests[t.Role]}, t.Id})
	}
	return tasks
}

// allocationChange is the release (sign 1) or the allocation (sign -1) of a task's resources.
type allocationChange struct {
	replicaTask
	atMS int64
	sign int64
}

// changes returns the changes to the service's allocation, oldest first.
func (h *rolloutHistory) changes(st *state.State, status *pb.ServiceStatus) (changes []allocationChange) {
	for _, a := range h.attempts { // unordered: the result is sorted
		// A crash loop must not extend the time for which capacity is kept.
		if a.endedMS > 0 && !a.evicted && a.revision == status.Revision && a.placedMS > status.RolloutSinceMs {
			continue
		}
		for _, t := range a.tasks {
			changes = append(changes, allocationChange{t, a.placedMS, -1})
			switch {
			case a.evicted:
			case a.endedMS > 0:
				changes = append(changes, allocationChange{t, max(a.endedMS, a.placedMS+1), 1})
			case st.Allocation(t.id) == nil: // the tasks of a gang end at different times
				changes = append(changes, allocationChange{t, st.TimeMS(), 1})
			}
		}
	}
	slices.SortFunc(changes, func(a, b allocationChange) int {
		return cmp.Or(cmp.Compare(a.atMS, b.atMS), cmp.Compare(b.sign, a.sign), cmp.Compare(a.id, b.id))
	})
	return changes
}

// unusedReleases returns the resources that were released and not allocated again, by node and in
// total. The node with the latest change comes first.
func unusedReleases(changes []allocationChange) (nodes []scheduler.NodeAmount, total scheduler.Amount) {
	var zero scheduler.Amount
	byNode := map[string]scheduler.Amount{}
	for _, change := range changes {
		total = total.Add(change.Amount, change.sign).Max(zero)
		byNode[change.NodeID] = byNode[change.NodeID].Add(change.Amount, change.sign).Max(zero)
	}
	for _, change := range slices.Backward(changes) {
		if amount := byNode[change.NodeID]; !amount.IsEmpty() {
			nodes = append(nodes, scheduler.NodeAmount{NodeID: change.NodeID, Amount: amount})
			delete(byNode, change.NodeID)
		}
	}
	return nodes, total
}

// remainingDemand returns the resources that one revision lacks for the desired replica count.
func remainingDemand(st *state.State, service *pb.Job, spec *pb.JobSpec, revision uint64) scheduler.Amount {
	missing := int64(service.Serving.Replicas)
	for r := range st.Replicas(service.Id) {
		if r.Replica.Revision == revision && state.IsActiveReplica(r) && r.State != pb.JobState_JOB_STATE_PENDING {
			missing--
		}
	}
	replica := schedulerinput.JobFromSpec(spec)
	return scheduler.Amount{}.Add(scheduler.AmountOf(replica.Demand(nil)), missing)
}

// keptCapacity returns the capacity that the services with a rollout in progress keep.
func (c *Controller) keptCapacity(nowMS int64) (kept []scheduler.KeptCapacity) {
	for _, id := range slices.Sorted(maps.Keys(c.services.byID)) {
		service := c.st.Job(id)
		history := &c.services.byID[id].history
		history.update(c.st, service, nowMS)
		if history.attempts == nil {
			continue
		}
		status := service.Serving
		if c.st.Job(status.GetOwner().GetJobId()).GetState() == pb.JobState_JOB_STATE_PENDING {
			continue // the replicas start in the gang of their owner
		}
		demand := remainingDemand(c.st, service, service.Spec, status.Revision)
		if status.Previous != nil { // a rollback may need more
			demand = demand.Max(remainingDemand(c.st, service, status.Previous, status.PreviousRevision))
		}
		nodes, released := unusedReleases(history.changes(c.st, status))
		if limit := released.Min(demand); !limit.IsEmpty() {
			k := newKeptCapacity(service, service.Spec)
			k.Nodes = nodes
			k.Limit = limit
			kept = append(kept, k)
		}
	}
	return kept
}

// replacesStoppedReplica reports whether a rollout has stopped an old replica for a pending replica. The
// rollout has done so only because the replica would have started in its usual turn. A later job must
// not take that turn, unless the user has accepted fewer replicas.
func (c *Controller) replacesStoppedReplica(service, pending *pb.Job) bool {
	status := service.Serving
	tracked := c.services.byID[service.Id]
	if tracked == nil || status.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE {
		return false
	}
	if status.AllowFewerReplicas || pending.Replica.Revision != status.Revision {
		return false
	}
	for r := range c.st.Replicas(service.Id) { // only the first pending replica counts
		if r.State == pb.JobState_JOB_STATE_PENDING && r.Replica.Revision == status.Revision && state.IsActiveReplica(r) && r.ArrayIndex < pending.ArrayIndex {
			return false
		}
	}
	tracked.history.update(c.st, service, c.wallClockMS())
	return tracked.history.isBelowPeak()
}

// isBelowPeak reports whether fewer replicas have resources than at an earlier time of the rollout.
func (h *rolloutHistory) isBelowPeak() bool {
	type step struct {
		atMS  int64
		delta int
	}
	var steps []step
	for _, a := range h.attempts { // unordered: the result is sorted
		if a.evicted {
			continue
		}
		steps = append(steps, step{a.placedMS, 1})
		if a.endedMS > 0 {
			steps = append(steps, step{a.endedMS, -1})
		}
	}
	slices.SortFunc(steps, func(a, b step) int { return cmp.Or(cmp.Compare(a.atMS, b.atMS), cmp.Compare(a.delta, b.delta)) })
	var count, peak int
	for _, s := range steps {
		count += s.delta
		peak = max(peak, count)
	}
	return count < peak
}

// newKeptCapacity returns an empty KeptCapacity for the replicas of a service that have spec.
func newKeptCapacity(service *pb.Job, spec *pb.JobSpec) scheduler.KeptCapacity {
	return scheduler.KeptCapacity{Group: service.Id, Queue: state.JobQueue(spec), User: service.User, Priority: spec.Priority, NoPreempt: spec.NoPreempt}
}
