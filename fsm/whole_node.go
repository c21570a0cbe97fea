package fsm

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

func (a *applier) takesAnyNodeSize(job *pb.Job) bool {
	return job.Spec.Placement.GetAnyNodeSize() && a.txn.Supports(stateversion.AnyNodeSize)
}

// raiseToWholeNode returns a request for the node's CPU and memory, and for the placement's devices.
// No amount is lowered, so a placement on a node that is too small is still rejected.
func raiseToWholeNode(minimum *pb.Resources, node *pb.NodeAccount, p *pb.TaskPlacement) *pb.Resources {
	want := &pb.Resources{}
	if minimum != nil {
		want = proto.CloneOf(minimum)
	}
	want.CpuMilli = max(want.CpuMilli, node.CpuCapacity)
	want.MemoryBytes = max(want.MemoryBytes, node.MemoryCapacity)
	want.Gpus = max(want.Gpus, int32(len(p.Devices)))
	return want
}

// sumAllocations returns the total CPU, memory and GPUs of an attempt that was just placed.
func (a *applier) sumAllocations(jobID string, epoch uint64, worldSize int) *pb.Resources {
	total := &pb.Resources{}
	for rank := range int32(worldSize) {
		allocation := a.txn.Allocation(state.TaskID(jobID, epoch, rank))
		total.CpuMilli = state.SaturatingAdd(total.CpuMilli, allocation.CpuMilli)
		total.MemoryBytes = state.SaturatingAdd(total.MemoryBytes, allocation.MemoryBytes)
		total.Gpus += int32(len(allocation.Devices))
	}
	return total
}
