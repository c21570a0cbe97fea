package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file records the parts of merged outputs. A part exists until its attempt ends.

// outputPartRetentionMS makes a part a temporary version, which no external store gets. The time exceeds the
// life of any attempt, because the output would lack an expired part.
const outputPartRetentionMS = 10 * 365 * 24 * 60 * 60 * 1000

// maxMergedTasks limits Node.merged_tasks. The parts of a dropped entry stay protected.
const maxMergedTasks = 4096

// isOutputPart reports whether v is the part of a live task on the given node.
func (a *applier) isOutputPart(nodeID string, v *pb.ArtifactVersion) bool {
	task := a.txn.Task(state.TaskID(v.JobId, v.Epoch, v.Rank))
	if !a.txn.Supports(stateversion.CompleteOutputs) || task.GetNodeId() != nodeID || !state.IsTaskLive(task.State) {
		return false
	}
	job := a.txn.Job(v.JobId)
	return slices.ContainsFunc(state.PartOutputs(job, task), func(out *pb.OutputSpec) bool {
		return state.OutputPartArtifact(job, task, out) == v.Artifact
	})
}

// publishOutputPart ignores the limit on artifacts, because the output would lack a rejected part. The
// number of live tasks limits the parts.
func (a *applier) publishOutputPart(next *pb.ArtifactVersion) {
	if a.versionFromTask(next.Artifact, next.JobId, next.Epoch, next.Rank) != nil {
		return
	}
	job := a.txn.Job(next.JobId)
	artifact := &pb.Artifact{Name: next.Artifact, CreatedMs: a.txn.TimeMS(), Owner: job.User, Queue: state.JobQueue(job.Spec)}
	artifact.Purpose = writtenFilesPurpose(next)
	artifact = state.CopyArtifact(a.reloadArtifact(artifact))
	artifact.Made = a.nextArtifactVersion(artifact)
	artifact.Newest = artifact.Made
	next.Version = artifact.Made
	next.CreatedMs = a.txn.TimeMS()
	next.User = job.User
	next.Source = taskconventions.WrittenFilesSource(job.Id, next.Rank)
	next.BuildInputs = nil
	a.setRetention(next, outputPartRetentionMS)
	a.txn.PutArtifactVersion(next)
	a.txn.PutArtifact(artifact)
}

// endOutputParts deletes the parts of an attempt that has ended. The nodes protect the original files until
// they learn of a merge.
func (a *applier) endOutputParts(job *pb.Job, epoch uint64) *pb.Fault {
	hasParts := func(role *pb.RoleSpec) bool { return slices.ContainsFunc(role.Outputs, state.MergesRanks) }
	if !a.txn.Supports(stateversion.CompleteOutputs) || !slices.ContainsFunc(job.Spec.Roles, hasParts) {
		return nil
	}
	isMerged := map[string]bool{} // by role
	for _, task := range a.txn.JobTasks(job.Id, epoch) {
		isSuccess := task.State == pb.TaskState_TASK_STATE_SUCCEEDED
		if task.Index == 0 {
			isMerged[task.Role] = isSuccess
		}
		var f *pb.Fault
		switch hadParts := a.deleteOutputParts(job, task); {
		case !hadParts || !isSuccess:
		case isMerged[task.Role]:
			f = a.addMergedTask(task, false)
		default:
			next := state.CopyTask(task)
			next.UnstoredFiles = true
			f = a.txn.PutTask(next)
		}
		if f != nil {
			return f
		}
	}
	return a.supersedeOutputParts(job, epoch, isMerged)
}

// deleteOutputParts deletes the parts of a task, and reports whether the task had any.
func (a *applier) deleteOutputParts(job *pb.Job, task *pb.Task) (hadParts bool) {
	for _, out := range state.PartOutputs(job, task) {
		for _, v := range a.txn.ArtifactVersions(state.OutputPartArtifact(job, task, out)) {
			a.txn.DeleteArtifactVersion(v)
			a.updateArtifactAfterRemoval(v)
			hadParts = true
		}
	}
	return hadParts
}

// supersedeOutputParts ends the protection of the earlier attempts' parts, for the roles whose outputs
// the given attempt has published.
func (a *applier) supersedeOutputParts(job *pb.Job, epoch uint64, isMerged map[string]bool) *pb.Fault {
	for epoch--; a.txn.Attempt(job.Id, epoch) != nil; epoch-- {
		for _, task := range a.txn.JobTasks(job.Id, epoch) {
			mayHaveParts := task.UnstoredFiles || task.State == pb.TaskState_TASK_STATE_LOST
			if !isMerged[task.Role] || !mayHaveParts || len(state.PartOutputs(job, task)) == 0 {
				continue
			}
			if f := a.addMergedTask(task, true); f != nil {
				return f
			}
		}
	}
	return nil
}

// addMergedTask records a merge in the task's node, because the job can leave the state while the agent is down.
func (a *applier) addMergedTask(task *pb.Task, isSuperseded bool) *pb.Fault {
	node := a.txn.Node(task.NodeId)
	if node == nil {
		return nil
	}
	kept := node.MergedTasks[max(len(node.MergedTasks)-maxMergedTasks+1, 0):]
	next := state.CopyNode(node)
	next.MergedTasks = append(slices.Clone(kept), &pb.MergedTask{TaskId: task.Id, Index: a.txn.Index(), Superseded: isSuperseded})
	return a.txn.PutNode(next)
}

// unconfirmedMerges returns the merges after the last one with the confirmed index. An index from before a restore
// can exceed all others, so only an equal index counts.
func unconfirmedMerges(merges []*pb.MergedTask, confirmed uint64) []*pb.MergedTask {
	for i, m := range slices.Backward(merges) {
		if m.Index == confirmed {
			return merges[i+1:]
		}
	}
	return merges
}
