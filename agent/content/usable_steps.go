package content

import "llmos/agent/checkpoint"

// This file tells a task's saver which of its checkpoints a job could resume from.

// Progress is a position in the series of a task's checkpoints. The zero value precedes all of them.
type Progress struct {
	Revision uint32 // of a tree's part
	SavedMS  int64  // of a single entry
}

// ProgressOf returns the position of a checkpoint.
func ProgressOf(ref checkpoint.Ref) Progress {
	if ref.Tree != "" {
		return Progress{Revision: ref.Revision}
	}
	return Progress{SavedMS: ref.SavedMS}
}

// Includes reports whether p is at or after other.
func (p Progress) Includes(other Progress) bool {
	return p.Revision >= other.Revision && p.SavedMS >= other.SavedMS
}

// Max returns the earliest position that includes p and other.
func (p Progress) Max(other Progress) Progress {
	return Progress{Revision: max(p.Revision, other.Revision), SavedMS: max(p.SavedMS, other.SavedMS)}
}

// UsableProgress returns the latest checkpoint of each task that the servers list on this node as part of a
// usable step. A key has only the job, the epoch and the rank.
func (mgr *Manager) UsableProgress() map[checkpoint.Key]Progress {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	byTask := map[checkpoint.Key]Progress{}
	for key, holding := range mgr.wanted {
		if key.Artifact != "" || holding.GetPartial() {
			continue
		}
		at := Progress{SavedMS: holding.GetCheckpoint().GetSavedMs()}
		if holding.GetCheckpoint().GetTree() != nil {
			at = Progress{Revision: key.Revision}
		}
		task := checkpoint.Key{Job: key.Job, Epoch: key.Epoch, Rank: key.Rank}
		byTask[task] = byTask[task].Max(at)
	}
	return byTask
}

// HoldingsChanged returns a channel that is signaled after each holdings list. It has one receiver.
func (mgr *Manager) HoldingsChanged() <-chan struct{} { return mgr.newHoldings }
