package fsm

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// claimSurvivorResources reserves the resources that an attempt's tasks hold on ready nodes, so
// that the gang can restart there once the lost ranks are replaced. Previously claimed resources on
// nodes that are no longer ready are released.
func (a *applier) claimSurvivorResources(jobID string, epoch uint64) *pb.Fault {
	job, attempt := a.txn.Job(jobID), a.txn.Attempt(jobID, epoch)
	repairMS := state.RepairMS(job.GetSpec())
	if repairMS < 0 || job.Epoch != epoch || attempt.Preempted || job.StopRequested || state.IsJobFinished(job.State) {
		return nil
	}
	claim := &pb.Claim{Kind: pb.ClaimKind_CLAIM_KIND_REPAIR, UntilMs: min(a.txn.TimeMS()+repairMS, maxTimeMS), Reason: a.txn.Text(state.RepairClaimReason(job))}
	if isElastic(job.Spec) {
		claim.Counts = attempt.Counts
	}
	for _, task := range a.txn.JobTasks(jobID, epoch) {
		if !state.IsTaskLive(task.State) || !a.isNodeReady(task.NodeId) {
			continue
		}
		if held := a.txn.Allocation(task.Id); held != nil {
			claim.Slots = append(claim.Slots, state.ClaimSlotForTask(job, task, held))
		}
	}
	// The existing claim also covers tasks that have since ended.
	if job.Claim.GetKind() == pb.ClaimKind_CLAIM_KIND_REPAIR {
		kept := slices.DeleteFunc(slices.Clone(job.Claim.Slots), func(s *pb.ClaimSlot) bool { return !a.isNodeReady(s.NodeId) })
		if len(kept) > len(claim.Slots) {
			claim.Slots = kept
		}
	}
	if len(claim.Slots) == 0 {
		return a.putClaim(job, nil)
	}
	if job.Claim == nil && a.txn.ClaimCount() >= maxClaims {
		return nil
	}
	if f := a.putClaim(job, claim); f != nil {
		return f
	}
	if len(claim.Slots) == len(job.Claim.GetSlots()) && job.Claim.Kind == claim.Kind {
		return nil // the event was already recorded
	}
	a.addEvent("job.claimed", jobID, "", "", "capacity for %s is reserved %s: %s", formatTaskCount(len(claim.Slots)), a.formatClaimNodes(claim), claim.Reason)
	return nil
}

func (a *applier) isNodeReady(nodeID string) bool {
	return a.txn.Node(nodeID).GetState() == pb.NodeState_NODE_STATE_READY
}

func isElastic(spec *pb.JobSpec) bool {
	return slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return r.CountMin > 0 && r.CountMin < r.Count })
}

// shouldClaimForRepair reports whether the resources of a failing attempt should be reserved for
// the next attempt. That is the case if a live task is on an unreachable node, which probably
// caused the failure. It is also the case if the job keeps its processes between attempts, unless
// two consecutive attempts made no progress, and if the job is a part of a run with services.
func (a *applier) shouldClaimForRepair(jobID string, epoch uint64) bool {
	job := a.txn.Job(jobID)
	if job.HookHold != "" {
		return false
	}
	if a.restartsInPlace(job, a.txn.Attempt(jobID, epoch)) || job.RetriesLeft > 0 && len(a.unfinishedServices(job)) > 0 {
		return true
	}
	return state.ParksProcesses(job) && a.attemptsWithoutProgress(job, a.txn.Attempt(jobID, epoch)) < 2 || slices.ContainsFunc(a.txn.JobTasks(jobID, epoch), func(k *pb.Task) bool {
		return state.IsTaskLive(k.State) && !a.isNodeReady(k.NodeId)
	})
}

// addRepairedEvent records that a gang with a repair claim was placed again, and how many claimed
// slots the gang reused. job is the record from before the placement.
func (a *applier) addRepairedEvent(job *pb.Job, g *pb.GangPlacement, attemptNumber uint64) {
	if job.Claim.GetKind() != pb.ClaimKind_CLAIM_KIND_REPAIR {
		return
	}
	kept := state.CountReusedSlots(job.Claim, g.Tasks)
	a.addEvent("job.repaired", job.Id, "", "", "attempt %d reuses the reserved capacity for %d of %s and places %d elsewhere", attemptNumber, kept,
		formatTaskCount(len(job.Claim.Slots)), len(g.Tasks)-kept)
}

// expireClaims releases the claims of the listed jobs if the claims have expired.
func (a *applier) expireClaims(c *pb.LapseClaims) *pb.Fault {
	if len(c.JobIds) > maxClaims {
		return limitError("split the request into smaller batches", "the command expires %d capacity claims; the limit is %d", len(c.JobIds), maxClaims)
	}
	for _, id := range c.JobIds {
		job := a.txn.Job(id)
		if job.GetClaim() == nil || job.Claim.UntilMs > a.txn.TimeMS() {
			continue
		}
		if f := a.putClaim(job, nil); f != nil {
			return f
		}
		if f := a.stopSpares(job); f != nil {
			return f
		}
		a.addEvent("job.claim_lapsed", id, "", "", "the capacity reserved for %s was released", formatTaskCount(len(job.Claim.Slots)))
	}
	return nil
}

// removeNodeFromClaims removes the slots on a node from every claim.
func (a *applier) removeNodeFromClaims(nodeID string) *pb.Fault {
	onNode := func(s *pb.ClaimSlot) bool { return s.NodeId == nodeID }
	for _, id := range a.txn.ClaimedJobs() {
		job := a.txn.Job(id)
		if !slices.ContainsFunc(job.Claim.Slots, onNode) {
			continue
		}
		kept := state.CopyClaim(job.Claim)
		kept.Slots = slices.DeleteFunc(slices.Clone(kept.Slots), onNode)
		if len(kept.Slots) == 0 {
			kept = nil
		}
		if f := a.putClaim(job, kept); f != nil {
			return f
		}
	}
	return nil
}
