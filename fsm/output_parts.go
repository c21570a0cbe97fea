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

// deleteOutputParts deletes the parts of an attempt that has ended. The nodes keep the original files.
func (a *applier) deleteOutputParts(job *pb.Job, epoch uint64) {
	hasParts := func(role *pb.RoleSpec) bool { return slices.ContainsFunc(role.Outputs, state.MergesRanks) }
	if !a.txn.Supports(stateversion.CompleteOutputs) || !slices.ContainsFunc(job.Spec.Roles, hasParts) {
		return
	}
	for _, task := range a.txn.JobTasks(job.Id, epoch) {
		for _, out := range state.PartOutputs(job, task) {
			for _, v := range a.txn.ArtifactVersions(state.OutputPartArtifact(job, task, out)) {
				a.txn.DeleteArtifactVersion(v)
				a.updateArtifactAfterRemoval(v)
			}
		}
	}
}
