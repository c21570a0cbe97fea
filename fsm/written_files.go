package fsm

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file records the files that tasks have written into their private working directories.

// publishWrittenFiles records the written files of a task. The task may belong to an earlier
// attempt, because a lost node can return.
func (a *applier) publishWrittenFiles(nodeID string, next *pb.ArtifactVersion) *pb.Fault {
	job := a.txn.Job(next.JobId)
	task := a.txn.Task(state.TaskID(next.JobId, next.Epoch, next.Rank))
	if task.GetNodeId() != nodeID || next.Artifact != state.WrittenFilesArtifact(job, next.Rank) {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "discard the report", "node %s did not run rank %d of job %q", nodeID, next.Rank, truncateText(next.JobId))
	}
	if a.versionFromTask(next.Artifact, job.Id, next.Epoch, next.Rank) != nil {
		return nil
	}
	artifact := &pb.Artifact{Name: next.Artifact, CreatedMs: a.txn.TimeMS(), Purpose: writtenFilesPurpose(next)}
	if existing := a.txn.Artifact(next.Artifact); existing != nil {
		artifact = state.CopyArtifact(existing)
	} else if a.txn.ArtifactCount() >= maxArtifacts {
		return limitError("remove unused data with llmos data rm", "the cluster has reached the limit of %d artifacts", maxArtifacts)
	}
	if f := a.evictOldestVersionIfFull(artifact, next); f != nil {
		return f
	}
	if job.WrittenRanks <= next.Rank {
		job = state.CopyJob(job)
		job.WrittenRanks = next.Rank + 1
		if f := a.txn.PutJob(job); f != nil {
			return f
		}
	}
	artifact.Owner, artifact.Queue = job.User, state.JobQueue(job.Spec)
	artifact.Made = a.nextArtifactVersion(artifact)
	artifact.Newest = artifact.Made
	next.Version, next.CreatedMs, next.User = artifact.Made, a.txn.TimeMS(), job.User
	next.Source = taskconventions.WrittenFilesSource(job.Id, next.Rank)
	next.BuildInputs = nil
	a.setRetention(next, taskconventions.WrittenFilesRetention.Milliseconds())
	a.txn.PutArtifactVersion(next)
	a.txn.PutArtifact(artifact)
	return nil
}

// recordWrittenFilesUse starts the retention period of a finished job's written files.
func (a *applier) recordWrittenFilesUse(job *pb.Job) {
	for rank := range job.WrittenRanks {
		for _, v := range a.txn.ArtifactVersions(state.WrittenFilesArtifact(job, rank)) {
			a.recordUse(v)
		}
	}
}

// applyFileReport records what the final report of a task says about its files. A program that has
// succeeded without its output is not retried, because a retry would repeat all the work.
func (a *applier) applyFileReport(task *pb.Task, report *pb.TaskReport) *pb.Fault {
	if !report.OutputMissing && report.FilesNotice == "" || !a.txn.Supports(stateversion.WrittenFiles) {
		return nil
	}
	job := state.CopyJob(a.txn.Job(task.JobId))
	if report.FilesNotice != "" {
		job.FilesNotice = truncateText(report.FilesNotice)
	}
	if report.OutputMissing && task.Desired == pb.TaskDesired_TASK_DESIRED_RUN {
		job.RetriesLeft = 0
	}
	return a.txn.PutJob(job)
}

// checkNotReservedName returns an error if a job may not declare an output with the given name.
func (a *applier) checkNotReservedName(name string) *pb.Fault {
	if a.hasKind(name, stored.WrittenFiles) {
		return state.WrittenFilesNameError(name)
	}
	return a.checkNotInternalArtifact(name)
}

// continuesWrittenFiles reports whether a job starts with the written files of another job.
func continuesWrittenFiles(job *pb.Job) bool {
	for in := range state.JobInputs(job.Spec) {
		if in.Path == taskconventions.WrittenFilesInput {
			return true
		}
	}
	return false
}
