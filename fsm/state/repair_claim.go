package state

import (
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// A job with on_failure: replace parks the processes of a failed attempt, which keeps them alive
// for the next attempt. The ledger does not track parked processes: their tasks end and release
// their allocations. Instead, the job's repair claim keeps other jobs off the resources that the
// processes occupy. The controller instructs the agents to park the processes.

// defaultRepairMS is how long the resources of a gang's surviving tasks stay reserved after a node
// loss, unless the job spec overrides the duration.
const defaultRepairMS = 120_000

// RepairMS returns how long a job keeps its remaining resources after a failure. It is negative if
// the job keeps none.
func RepairMS(spec *pb.JobSpec) int64 { return cmp.Or(spec.GetRepairMs(), defaultRepairMS) }

// ParksProcesses reports whether a job keeps its processes alive between attempts.
func ParksProcesses(job *pb.Job) bool {
	return job.GetSpec().GetOnFailure() == pb.OnFailure_ON_FAILURE_REPLACE
}

// ShouldParkTask reports whether the processes of an ending task should stay alive. That is the
// case if a repair claim reserves resources for the job's next attempt or, for a spare, for the
// gang that the spare is joining. jobs looks up a job by ID.
func ShouldParkTask(jobs func(id string) *pb.Job, task *pb.Task) bool {
	job := jobs(task.JobId)
	if owner := JobOwner(job); owner.Relation == Spare && job.StopRequested {
		claim := jobs(owner.JobID).GetClaim()
		return claim.GetKind() == pb.ClaimKind_CLAIM_KIND_REPAIR && slices.ContainsFunc(claim.Slots, func(s *pb.ClaimSlot) bool { return s.NodeId == task.NodeId })
	}
	return ParksProcesses(job) && job.Epoch == task.Epoch && !job.StopRequested && job.Claim.GetKind() == pb.ClaimKind_CLAIM_KIND_REPAIR
}

// ClaimSlotForTask converts a task's allocation to a claim slot. If the job parks its processes,
// the slot is bound to the task's rank, so that the rank returns to its process.
func ClaimSlotForTask(job *pb.Job, task *pb.Task, held *pb.Allocation) *pb.ClaimSlot {
	if ParksProcesses(job) {
		return claimSlotFromAllocation(held, task.Rank+1)
	}
	return claimSlotFromAllocation(held, 0)
}

func claimSlotFromAllocation(held *pb.Allocation, place int32) *pb.ClaimSlot {
	return &pb.ClaimSlot{NodeId: held.NodeId, CpuMilli: held.CpuMilli, MemoryBytes: held.MemoryBytes, DiskBytes: held.DiskBytes, Devices: held.Devices, Place: place}
}

// RepairClaimReason returns the user-facing reason for a job's repair claim.
func RepairClaimReason(job *pb.Job) string {
	if ParksProcesses(job) {
		return "the job lost a rank, and the other ranks are waiting for its replacement"
	}
	if RunOwnerID(job) != "" || len(job.GetSpec().GetServices()) > 0 {
		return "a part of the run is restarting"
	}
	return "the job lost a node"
}

// CountReusedSlots returns the number of claim slots that a new placement reuses, matched by node.
func CountReusedSlots(claim *pb.Claim, tasks []*pb.TaskPlacement) (kept int) {
	left := map[string]int{}
	for _, slot := range claim.Slots {
		left[slot.NodeId]++
	}
	for _, p := range tasks {
		if left[p.GetNodeId()] > 0 {
			left[p.NodeId]--
			kept++
		}
	}
	return kept
}
