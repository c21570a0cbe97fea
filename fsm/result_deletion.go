package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file records an event for each deletion of a job's results that no user has requested. A job stays in
// the state while it has results, and its events move to the archive with it.

// recordResultDeletion adds an event to a job. The job's array keeps only the latest such event of its jobs.
func (a *applier) recordResultDeletion(job *pb.Job, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	a.txn.AddEvent(&pb.Event{Kind: state.ResultDeletedEvent, JobId: job.Id, Message: message})
	if a.txn.Job(job.Parent).GetSpec().GetArray() != nil {
		a.txn.ReplaceEvent(&pb.Event{Kind: state.ResultDeletedEvent, JobId: job.Parent, Message: "job " + job.Id + ": " + message})
	}
}

// deleteResults deletes the stored results of a job that is about to be archived. lowDiskNodes maps
// the ID of each job that gives way to a node's lack of disk space to that node.
func (a *applier) deleteResults(job *pb.Job, lowDiskNodes map[string]string) {
	if job == nil || !a.txn.Supports(stateversion.LastingResults) {
		return
	}
	cause := "the cluster reached its limit of finished jobs with results"
	retentionMS := a.txn.SchedulerConfig().GetCheckpointRetentionMs()
	nodeID := cmp.Or(lowDiskNodes[job.Id], lowDiskNodes[job.Parent])
	isAtLimit := false
	switch {
	case state.IsPoolWaitOver(a.txn.Node(nodeID), a.txn.TimeMS()):
		cause = "a node pool waited 7 days to release node " + a.nodeName(nodeID) + ", and no other node could store the results"
	case nodeID != "":
		cause = "less than 10% of the disk of node " + a.nodeName(nodeID) + " was free"
	case retentionMS > 0 && a.txn.TimeMS()-job.FinishedMs >= retentionMS:
		cause = "scheduler.checkpoint_retention ended"
	default:
		isAtLimit = true
	}
	var deleted []string
	if len(a.txn.SavedSteps(job.Id)) > 0 {
		deleted = append(deleted, "the checkpoints") // Txn.DeleteJob deletes them
	}
	hasDeleted, hasPostponed := a.deleteWrittenFiles(job, isAtLimit)
	if hasDeleted {
		deleted = append(deleted, "the stored written files")
	}
	if len(deleted) > 0 {
		a.recordResultDeletion(job, "llmos deleted %s, because %s", strings.Join(deleted, " and "), cause)
	}
	switch {
	case job.FilesNotice == "":
	case nodeID == "" && !isAtLimit:
		a.recordResultDeletion(job, "the nodes delete the files that were not stored, because %s", cause)
	default:
		a.recordResultDeletion(job, "llmos no longer records when a node deletes the files that were not stored, because %s", cause)
	}
	if hasPostponed {
		a.recordResultDeletion(job, "the stored written files expire %d days after their last use, because %s",
			int(taskconventions.WrittenFilesRetention.Hours()/24), cause)
	}
}

// deleteLowDiskCopies deletes each of the copies if another node in service has the content on disk.
func (a *applier) deleteLowDiskCopies(copies []*pb.LowDiskCopy) *pb.Fault {
	if !a.txn.Supports(stateversion.LastingResults) {
		return nil
	}
	for _, c := range copies {
		if c.GetContent() == nil {
			continue
		}
		if key := stored.KeyFromWire(c.Content); !key.IsPart() {
			v := a.txn.ArtifactVersion(key.Artifact, key.Version)
			if v != nil && state.WriterOfFiles(a.txn, v) != nil && a.isSurplusCopy(c.NodeId, v.NodeIds, nil) {
				a.removeArtifactHolder(v, c.NodeId, "")
			}
			continue
		}
		part := a.txn.Checkpoint(c.Content)
		if part == nil || !a.isSurplusCopy(c.NodeId, part.NodeIds, part.MemoryNodeIds) {
			continue
		}
		if f := a.removeCheckpointHolder(part, c.NodeId); f != nil {
			return f
		}
	}
	return nil
}

// isSurplusCopy reports whether the holders include a node, and another node in service that has the content on disk.
func (a *applier) isSurplusCopy(nodeID string, holders, inMemory []string) bool {
	keeps := func(id string) bool {
		return id != nodeID && !slices.Contains(inMemory, id) && state.IsNodeInService(a.txn.Node(id))
	}
	return slices.Contains(holders, nodeID) && slices.ContainsFunc(holders, keeps)
}

// deleteWrittenFiles deletes the versions with a job's written files, unless a user or a job needs them.
// With onlyExpired, a recent version stays until it expires.
func (a *applier) deleteWrittenFiles(job *pb.Job, onlyExpired bool) (hasDeleted, hasPostponed bool) {
	for rank := range job.WrittenRanks {
		for _, v := range a.txn.ArtifactVersions(state.WrittenFilesArtifact(job, rank)) {
			switch {
			case a.retentionReason(a.txn.Artifact(v.Artifact), v) != "":
			case onlyExpired && !state.IsVersionExpired(v, a.txn.TimeMS()):
				hasPostponed = true
			default:
				a.txn.DeleteArtifactVersion(v)
				a.updateArtifactAfterRemoval(v)
				hasDeleted = true
			}
		}
	}
	return hasDeleted, hasPostponed
}

// recordExpiredWrittenFiles records the deletion of an expired version, if it has the written files of a job
// in the state. The leader names such a version only if the cluster has too many.
func (a *applier) recordExpiredWrittenFiles(v *pb.ArtifactVersion) {
	if !a.txn.Supports(stateversion.LastingResults) {
		return
	}
	if job := state.WriterOfFiles(a.txn, v); job != nil {
		a.recordResultDeletion(job,
			"llmos deleted the stored written files of rank %d, because the cluster reached its limit of stored written files", v.Rank)
	}
}

// recordDeletedFiles records the deletions that a node reports for the first time. The event belongs to the
// node if the task's job is archived.
func (a *applier) recordDeletedFiles(old, n *pb.Node) {
	if !a.txn.Supports(stateversion.LastingResults) {
		return
	}
	for _, d := range n.LocalData.GetDeletedFiles() {
		isSame := func(known *pb.DeletedFiles) bool { return known.TaskId == d.TaskId && known.DeletedMs == d.DeletedMs }
		if slices.ContainsFunc(old.GetLocalData().GetDeletedFiles(), isSame) {
			continue
		}
		task := a.txn.Task(d.TaskId)
		if task.GetNodeId() != n.Id {
			a.addEvent(state.ResultDeletedEvent, "", "", n.Id, "node %s deleted the files of a finished task, because %s", n.Name, d.Cause)
			continue
		}
		job := a.txn.Job(task.JobId)
		a.recordResultDeletion(job, "node %s deleted the files of rank %d in attempt %d, because %s",
			n.Name, task.Rank, compat.AttemptNumber(job, task.Epoch), d.Cause)
	}
}
