package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/serving"
)

// This file connects rollouts to the scheduler. It checks whether a new replica fits in place of old
// replicas.

// newFitCheck returns the check for the first pending replica of a service's newest revision. If
// there is no such replica, the check is for the service's spec.
func (c *Controller) newFitCheck(service *pb.Job) serving.FitCheck {
	_, snapshot, policy := c.dryRunInput(service.Spec, service.User)
	for r := range c.st.Replicas(service.Id) {
		if r.State == pb.JobState_JOB_STATE_PENDING && state.IsActiveReplica(r) && r.Replica.Revision == service.Serving.Revision {
			return fitCheck(snapshot, policy, service.Id, r.Id)
		}
	}
	return fitCheck(snapshot, policy, service.Id, dryRunJobID)
}

// fitCheck returns the check for the pending job jobID, which is a new replica of a service. Other
// pending jobs count only if they have a claim, because the service keeps what it releases.
func fitCheck(s scheduler.Snapshot, policy scheduler.Policy, serviceID, jobID string) serving.FitCheck {
	s.Pending = slices.DeleteFunc(slices.Clone(s.Pending), func(j scheduler.Job) bool {
		return j.ID != jobID && (j.Claim == nil || j.Claim.UntilMS <= s.NowMS || j.Group == serviceID)
	})
	at := slices.IndexFunc(s.Pending, func(j scheduler.Job) bool { return j.ID == jobID })
	if at < 0 { // the replica does not wait for capacity
		return func([]string) bool { return false }
	}
	s.Pending[at].Claim = nil
	s.Pending[at].Replacement = true
	s.Kept = slices.DeleteFunc(slices.Clone(s.Kept), func(k scheduler.KeptCapacity) bool { return k.Group == serviceID })
	return scheduler.NewFitChecker(s, policy, jobID).StartsWithout
}

// predictShortfall returns the forecast for the rollout in progress. It ignores node pools, because
// a rollout stops no ready replica while it waits for a host.
func (c *Controller) predictShortfall(service *pb.Job) *serving.Shortfall {
	return c.PrepareUpdateForecast(service.Id, service.Spec, service.Serving.Revision, NoPools)()
}

// protectOldReplica raises the priority of an old replica to that of the newest revision. A new
// replica could otherwise preempt the last replica that serves requests.
func (c *Controller) protectOldReplica(replica *pb.Job, run *scheduler.RunningAttempt) {
	service := c.st.Job(replica.Parent)
	if replica.Replica.Revision != service.GetServing().GetRevision() {
		run.Priority = max(run.Priority, service.GetSpec().GetPriority())
		run.Updating = true
	}
}

// awaitsOldReplicas reports whether a pending replica belongs to the newest revision, and replicas
// of other revisions are about to release their capacity.
func (c *Controller) awaitsOldReplicas(replica *pb.Job) bool {
	revision := c.st.Job(replica.Parent).GetServing().GetRevision()
	if !state.IsReplica(replica) || replica.Replica.Revision != revision {
		return false
	}
	for r := range c.st.Replicas(replica.Parent) {
		if r.Replica.Revision != revision && !state.IsActiveReplica(r) && r.State != pb.JobState_JOB_STATE_PENDING {
			return true
		}
	}
	return false
}
