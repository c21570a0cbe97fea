package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/serving"
)

// This file connects rollouts to the scheduler. It checks whether a new replica fits in place of old
// replicas, and keeps other jobs from taking the capacity that the old replicas release.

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
// pending jobs count only if they have a claim, because a successor is placed before them.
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
	return func(ended []string) bool {
		return scheduler.StartsWithout(s, policy, jobID, ended)
	}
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

// handover is the capacity that the old replicas of a service release for a new replica.
type handover struct {
	successor string   // ID of the new replica; empty if there is no handover
	from      []string // IDs of the old replicas
	slots     []scheduler.Slot
}

// updateHandover records the slots of a service's leaving replicas, and of the replicas that change
// removes. change may be nil.
func (c *Controller) updateHandover(k *serviceEntry, serviceID string, change *pb.ChangeReplicas) {
	h := &k.handover
	if successor, _ := k.Successor(); successor != h.successor {
		*h = handover{successor: successor}
		c.planning.passNeeded = true
	}
	if h.successor == "" {
		return
	}
	removed := slices.Concat(change.GetRetire(), change.GetStop())
	for r := range c.st.Replicas(serviceID) {
		isLeaving := !state.IsActiveReplica(r) || slices.Contains(removed, r.Id)
		attempt := c.st.Attempt(r.Id, r.Epoch)
		if isLeaving && attempt != nil && r.State != pb.JobState_JOB_STATE_PENDING && !slices.Contains(h.from, r.Id) {
			h.from = append(h.from, r.Id)
			h.slots = append(h.slots, toSchedulerRunning(c.st, r, attempt).Slots...)
		}
	}
}

// isHandoverInProgress reports whether a service's successor still waits for an old replica to end.
func (c *Controller) isHandoverInProgress(k *serviceEntry) bool {
	_, awaitsMore := k.Successor()
	return awaitsMore || slices.ContainsFunc(k.handover.from, func(id string) bool {
		r := c.st.Job(id)
		return r != nil && !state.IsJobFinished(r.State)
	})
}

// applyHandover lets a successor go before other pending jobs. The old replicas end at different
// times, so the successor claims their slots until all have ended.
func (c *Controller) applyHandover(job *scheduler.Job, nowMS int64) {
	k := c.services.byID[job.Group]
	if k == nil || k.handover.successor != job.ID {
		return
	}
	job.Replacement = true
	if c.isHandoverInProgress(k) {
		untilMS := nowMS + c.cfg.PlanInterval.Milliseconds()
		job.Claim = &scheduler.Claim{Kind: scheduler.ClaimPreempt, UntilMS: untilMS, Slots: k.handover.slots}
	}
}
