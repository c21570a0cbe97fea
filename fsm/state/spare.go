package state

import (
	"slices"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// A warm spare is a single-task job that runs a gang's program and waits before the first training
// step. When the gang loses a rank, the spare job is stopped and its resources become the claim
// slot of that rank. The spare's processes stay parked there, like the processes of the surviving
// ranks.

const (
	spareSuffix         = "-spare"
	maxSparePrefixBytes = 48 // length of the gang name prefix in a spare's name
)

// SpareSpec returns the spec for a gang's spares. It copies the settings that define the processes,
// but not the start conditions or time limits. Spares have anti-affinity to the gang, because a
// spare on a rank's node could not replace another rank and would be lost with that node.
func SpareSpec(gang *pb.JobSpec, name string) *pb.JobSpec {
	role := proto.CloneOf(gang.Roles[0])
	role.Count, role.CountMin = 1, 0
	placement := &pb.PlacementSpec{}
	proto.Merge(placement, gang.Placement)
	placement.Apart = append(placement.Apart, name)
	return &pb.JobSpec{GenerateName: name[:min(len(name), maxSparePrefixBytes)] + spareSuffix, Kind: gang.Kind, Queue: gang.Queue, Priority: gang.Priority,
		Roles: []*pb.RoleSpec{role}, Retries: gang.Retries, LostAfterMs: gang.LostAfterMs, Labels: gang.Labels, NoPreempt: gang.NoPreempt,
		Placement: placement, Reservation: gang.Reservation, Checkpoint: gang.Checkpoint, Framework: gang.Framework, Shared: gang.Shared,
		May: gang.May, OnFailure: gang.OnFailure}
}

// VacantPlaces returns the places (rank plus 1) in a gang that have no surviving process. The
// places without a claim slot come first, and slotless is their count. The place of cause, the task
// that ended the attempt, follows if cause is not nil.
func VacantPlaces(claim *pb.Claim, world int32, cause *pb.Task) (places []int32, slotless int) {
	has := make([]bool, world+1)
	for _, slot := range claim.Slots {
		if slot.Place <= world {
			has[slot.Place] = true
		}
	}
	for place := int32(1); place <= world; place++ {
		if !has[place] {
			places = append(places, place)
		}
	}
	slotless = len(places)
	if cause != nil && has[cause.Rank+1] {
		places = append(places, cause.Rank+1)
	}
	return places, slotless
}

// AssignSpareToClaim returns a copy of claim in which place (rank plus 1) uses the spare's
// allocation held. It returns nil if another rank of the gang is on the spare's node. That rank's
// processes would have to restart, because they were started with the device list of the node's
// other ranks.
func AssignSpareToClaim(claim *pb.Claim, place int32, held *pb.Allocation) *pb.Claim {
	if slices.ContainsFunc(claim.Slots, func(s *pb.ClaimSlot) bool { return s.NodeId == held.NodeId && s.Place != place }) {
		return nil
	}
	slots := slices.DeleteFunc(slices.Clone(claim.Slots), func(s *pb.ClaimSlot) bool { return s.Place == place })
	next := CopyClaim(claim)
	next.Slots = append(slots, claimSlotFromAllocation(held, place))
	return next
}
