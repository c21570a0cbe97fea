package jobreport

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// BuildCheckpointView describes the checkpoint of one step: the size, the nodes that store it, and
// whether a job can resume from it.
func BuildCheckpointView(st *state.State, step *state.SavedStep) *pb.CheckpointView {
	v := &pb.CheckpointView{Epoch: step.Epoch, Step: step.Step, Ranks: step.Ranks, RanksNeeded: int32(len(step.RequiredRanks)), RanksSaved: int32(len(step.RequiredCheckpoints())), Reason: step.FailureReason(),
		Origin: step.Ranks[0].GetOrigin(), State: pb.CheckpointState_CHECKPOINT_STATE_GOOD}
	for _, c := range step.Ranks {
		v.SavedMs = max(v.SavedMs, c.SavedMs)
		v.SizeBytes += c.SizeBytes
		for _, id := range c.NodeIds {
			if name := st.Node(id).GetName(); !slices.Contains(v.NodeNames, name) {
				v.NodeNames = append(v.NodeNames, name)
			}
		}
		for _, id := range c.MemoryNodeIds {
			v.MemoryNames = append(v.MemoryNames, st.Node(id).GetName())
		}
	}
	slices.Sort(v.NodeNames)
	slices.Sort(v.MemoryNames)
	v.MemoryNames = slices.Compact(v.MemoryNames)
	switch {
	case v.Reason != "":
		v.State = pb.CheckpointState_CHECKPOINT_STATE_BROKEN
	case !step.Usable:
		v.State = pb.CheckpointState_CHECKPOINT_STATE_PARTIAL
		v.Reason = fmt.Sprintf("only %d of the %d required ranks have saved this checkpoint", v.RanksSaved, v.RanksNeeded)
	case !step.IsReachable(st.Node):
		v.State = pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE
		v.Reason = "for at least one rank, no node that stores this checkpoint is reachable"
	}
	return v
}
