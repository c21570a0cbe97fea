package save

import (
	"errors"
	"path"

	"llmos/agent/checkpoint"
)

// This file reports the parts that were stored, and the saves that were not stored.

// notePart reports a part that the tracker has committed.
func (sv *Saver) notePart(ref checkpoint.Ref) {
	sv.tree.lastSaved = ref.SavedMS
	sv.noteStored(ref)
	sv.manager.ReportStored(ref)
	if err := sv.task.SaveTracker(sv.tree.TreeTracker); err != nil {
		sv.manager.Log().Warn("failed to record the state of a checkpoint directory; a restarted agent will store the latest save again", "task", sv.taskID, "error", err)
	}
}

// reportStoreError reports why the tree of a plan was not stored, and delays the next try if
// necessary. It returns true if the tracker has rejected the file at fault, so that the next scan
// can store the tree without that file.
func (sv *Saver) reportStoreError(plan *checkpoint.TreePlan, err error, ended bool) (isFileRejected bool) {
	r, name := sv.tree, path.Base(plan.Index.Primary)
	switch failed := checkpoint.FailedFile(err); {
	case sv.ctx.Err() != nil, errors.Is(err, checkpoint.ErrTooManyFiles), errors.Is(err, checkpoint.ErrChanged) && !ended:
	case errors.Is(err, checkpoint.ErrNoSpace) && !ended, errors.Is(err, errKeptFilesUnavailable):
		r.retryAt = sv.manager.Now().Add(diskFullRetryDelay)
		sv.manager.ReportRejected(sv.baseKey, name, err.Error())
	case failed != "" && !errors.Is(err, checkpoint.ErrNoSpace) && sv.rejectFile(plan, failed, err):
		return true
	default:
		r.retryAt = sv.manager.Now().Add(diskFullRetryDelay)
		sv.manager.ReportRejected(sv.baseKey, name, rejectionReason(err)+"; "+sv.retainUnstoredCheckpoint(path.Join(sv.scanDir, plan.Index.Primary)))
	}
	return false
}

// rejectFile tells the tracker that err has kept a file of a plan from being stored.
func (sv *Saver) rejectFile(plan *checkpoint.TreePlan, name string, err error) bool {
	reason := rejectionReason(err) + "; " + sv.retainUnstoredCheckpoint(path.Join(sv.scanDir, name))
	return sv.tree.Reject(plan, name, reason, errors.Is(err, checkpoint.ErrRejected))
}

func (sv *Saver) reportSkippedSaves(decision *checkpoint.Decision) {
	for _, skipped := range decision.Skipped {
		sv.manager.ReportRejected(sv.baseKey, skipped.Name, skipped.Reason)
	}
}

func (sv *Saver) reportOnce(name, reason string) {
	if !sv.tree.reported[reason] && len(sv.tree.reported) < maxTreesPerScan {
		sv.tree.reported[reason] = true
		sv.manager.ReportRejected(sv.baseKey, name, reason)
	}
}
