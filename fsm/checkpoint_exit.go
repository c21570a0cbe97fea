package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file updates a gang's recovery points when its tasks succeed. Such a task writes no further
// shard, so no step waits for it. The file also records the saves that are still partial when a job ends.

// matchSucceededTask adds the last part of a task that has just ended to the recovery points.
func (a *applier) matchSucceededTask(task *pb.Task) *pb.Fault {
	if !task.SavesStored || !a.txn.Attempt(task.JobId, task.Epoch).GetCheckpointTrees() {
		return nil
	}
	if len(a.txn.LeadingParts(task.JobId, task.Epoch)) == 0 {
		return nil
	}
	m := newTreeMatcher(a.txn, a.txn.Job(task.JobId), task.Epoch)
	if m.world < 2 {
		return nil
	}
	newest, _ := m.updateRecoveryPoints([]int32{task.Rank}, false)
	if newest != nil && m.succeeded == m.world {
		m.useLastParts(newest)
	}
	return a.refreshSavedStep(task.JobId)
}

// isDone reports whether a rank has succeeded with all its saves stored, and need not save each step.
func (m *treeMatcher) isDone(rank int32) bool {
	if m.succeeded == 0 || rank < m.trainingTasks {
		return false
	}
	return m.txn.Task(state.TaskID(m.job.Id, m.epoch, rank)).GetSavesStored()
}

// hasLeftEarlier reports whether a rank is done, and has no save that is later than that of leader.
func (m *treeMatcher) hasLeftEarlier(leader *pb.Checkpoint, rank int32, parts []*pb.Checkpoint) bool {
	if !m.isDone(rank) {
		return false
	}
	return len(parts) == 0 || parts[0].SavedMs <= leader.SavedMs && !isWritingPart(parts[0])
}

func isWritingPart(c *pb.Checkpoint) bool { return c.Tree.State == pb.TreeState_TREE_STATE_WRITING }

// useLastParts makes the newest recovery point of a successful attempt hold the final directory of
// every rank that is done.
func (m *treeMatcher) useLastParts(newest *pb.Checkpoint) {
	for rank := range m.world {
		if rank == newest.Rank || !m.isDone(rank) {
			continue
		}
		parts := m.partsOf(rank)
		old := state.FindTreeMember(newest.Tree.Members, rank)
		if len(parts) == 0 || isWritingPart(parts[0]) || old.GetRevision() == parts[0].Revision {
			continue
		}
		hasSave := hasPrimarySave(parts[0], newest)
		if !hasSave && !state.IsFinishedPart(parts[0]) && !parts[0].Tree.RestoredEntry {
			continue // no rank has finished the save of this shard
		}
		last := &pb.TreeMember{Rank: rank, Step: parts[0].Step, Revision: parts[0].Revision}
		last.Required = old.GetRequired() && hasSave
		newest = m.txn.SetTreeMember(newest, rank, last)
	}
}

// partialSaveText identifies the part of a job's files notice that notePartialSave adds. That part
// comes first, and ends with the job's ID.
const partialSaveText = "is in no checkpoint, because not all ranks stored it"

// notePartialSave records that no usable step includes the last files of a finished job. The caller
// stores job.
func (a *applier) notePartialSave(job *pb.Job) *pb.Fault {
	if job.Spec.GetCheckpoint() == nil || !a.txn.Supports(stateversion.UnstoredFiles) {
		return nil
	}
	parts := state.PartialParts(a.txn.SavedSteps(job.Id), job.Epoch)
	var first *pb.Checkpoint
	for _, part := range parts {
		task := a.txn.Task(state.TaskID(job.Id, job.Epoch, part.Rank))
		if task == nil || task.PartialSave || hasWorkdir(job, task) {
			continue
		}
		task = state.CopyTask(task)
		task.PartialSave = true
		if f := a.txn.PutTask(task); f != nil {
			return f
		}
		if first == nil {
			first = part
		}
	}
	if first == nil {
		return nil
	}
	deadline := ""
	if !a.txn.Supports(stateversion.LastingResults) {
		deadline = " within 7 days"
	}
	notice := fmt.Sprintf("the save %s "+partialSaveText+"; to download its files, run%s: llmos pull --rank %d %s",
		first.Name, deadline, first.Rank, job.Id)
	if job.FilesNotice != "" {
		notice += "; " + job.FilesNotice
	}
	job.FilesNotice = truncateText(notice)
	return nil
}

// notedPartialRanks returns the ranks that have a part of the partial save of a finished job.
func (a *applier) notedPartialRanks(job *pb.Job) map[int32]bool {
	if !strings.Contains(job.FilesNotice, partialSaveText) {
		return nil
	}
	ranks := map[int32]bool{}
	for _, part := range state.PartialParts(a.txn.SavedSteps(job.Id), job.Epoch) {
		ranks[part.Rank] = true
	}
	return ranks
}

// clearPartialSave undoes notePartialSave after a late part has completed the step. ranks is the result
// of notedPartialRanks before that part. A rank whose part was lost is not in ranks, and stays noted.
func (a *applier) clearPartialSave(jobID string, ranks map[int32]bool) *pb.Fault {
	if len(ranks) == 0 {
		return nil
	}
	job := a.txn.Job(jobID)
	stillPartial := a.notedPartialRanks(job)
	if maps.Equal(ranks, stillPartial) {
		return nil
	}
	isStillNoted := false
	for _, task := range a.txn.JobTasks(job.Id, job.Epoch) {
		if !task.PartialSave {
			continue
		}
		if !ranks[task.Rank] || stillPartial[task.Rank] {
			isStillNoted = true
			continue
		}
		task = state.CopyTask(task)
		task.PartialSave = false
		if f := a.txn.PutTask(task); f != nil {
			return f
		}
	}
	if isStillNoted {
		return nil
	}
	job = state.CopyJob(job)
	_, afterText, _ := strings.Cut(job.FilesNotice, partialSaveText)
	_, job.FilesNotice, _ = strings.Cut(afterText, " "+job.Id+"; ")
	return a.txn.PutJob(job)
}

func hasWorkdir(job *pb.Job, task *pb.Task) bool {
	return slices.ContainsFunc(job.Spec.Roles, func(role *pb.RoleSpec) bool {
		return role.Name == task.Role && role.Workdir != ""
	})
}
