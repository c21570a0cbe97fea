package jobreport

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file predicts whether a job's nodes have the disk space to restore its checkpoint.

// restoreSpaceWarning describes the first node of a job that could not restore a tree, or else the first
// that would omit older saves. It returns "" if all nodes have enough space.
func restoreSpaceWarning(st *state.State, job *pb.Job, step *state.SavedStep) (warning string) {
	keep := int64(state.CheckpointsToKeep(job))
	var save int64
	stored := map[string]int64{} // bytes of one save, by node ID
	for _, part := range step.Ranks {
		size := part.Tree.GetOtherContent().GetSizeBytes()
		save += size
		for _, id := range part.NodeIds {
			stored[id] += size
		}
	}
	restoresAll := len(step.OtherPartsForRank(job.Spec.Checkpoint, step.Leader.Rank, step.Leader.WorldSize)) > 0
	for _, n := range nodesWithOwnParts(st, job, step) {
		if n.GetDiskBytes() == 0 {
			continue
		}
		var own int64
		for _, part := range n.parts {
			own += part.Tree.GetOtherContent().GetSizeBytes()
		}
		latest := own
		if restoresAll {
			latest = save
		}
		space := n.DiskBytes - limits.StoreReserveBytes
		inStore := max(keep*stored[n.Id], own)
		least, all := inStore+latest, inStore+keep*latest
		if restoresOnDemand(n.Node, job) {
			least = inStore + own
			all = least
		}
		if least > space {
			return fmt.Sprintf("a restart would fail, because it needs %s on node %s, whose disk has %s; %s",
				humanize.CompactBytes(least), n.Name, humanize.CompactBytes(max(space, 0)), restoreSpaceRemedy(n.Node, job, restoresAll))
		}
		if all > space {
			warning = cmp.Or(warning, fmt.Sprintf("a restart would restore only the latest and the best saves, because all saves need %s on node %s, whose disk has %s; %s",
				humanize.CompactBytes(all), n.Name, humanize.CompactBytes(space), restoreSpaceRemedy(n.Node, job, restoresAll)))
		}
	}
	return warning
}

// resumingNode is a node with the parts that LLMOS_RESUME would name for its ranks.
type resumingNode struct {
	*pb.Node
	parts []*pb.Checkpoint
}

// nodesWithOwnParts returns the nodes of a job's newest attempt, in the order of their ranks.
func nodesWithOwnParts(st *state.State, job *pb.Job, step *state.SavedStep) (nodes []*resumingNode) {
	byID := map[string]*resumingNode{}
	for task := range st.JobTasks(job.Id, job.Epoch) {
		n := byID[task.NodeId]
		if n == nil {
			n = &resumingNode{Node: st.Node(task.NodeId)}
			byID[task.NodeId] = n
			nodes = append(nodes, n)
		}
		part := step.CheckpointForRank(task.Rank)
		// The restored copy of a shared directory is not on the node.
		if !slices.Contains(n.parts, part) && len(part.Tree.GetCoveredRanks()) == 0 {
			n.parts = append(n.parts, part)
		}
	}
	return nodes
}

func restoresOnDemand(n *pb.Node, job *pb.Job) bool {
	return n.RestoreSupport == pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND && canUseMount(job)
}

func canUseMount(job *pb.Job) bool {
	return !state.ParksProcesses(job) && job.Spec.GetCheckpoint().GetMemoryEveryMs() == 0
}

func restoreSpaceRemedy(n *pb.Node, job *pb.Job, restoresAll bool) string {
	remedy := "lower checkpoint.keep"
	if restoresOnDemand(n, job) {
		return remedy + ", or use nodes with larger disks"
	}
	if restoresAll {
		remedy += ", or set checkpoint: {restore: own} if each rank loads only its own files"
	}
	if canUseMount(job) {
		remedy += "; an upgraded agent that runs as root with /dev/fuse fetches only the files that a task reads"
	}
	return remedy
}
