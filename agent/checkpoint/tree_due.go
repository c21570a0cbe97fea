package checkpoint

import (
	"slices"
	"time"

	"llmos/transport/savetree"
)

// This file decides when the changes around a save are stored: side files, deletions, permissions and
// edits of older saves. A finished save includes every closed change before it.

// acceptEarlierChanges marks the closed changes that precede a finished save as finished. They need no
// quiet period, because the task has moved on.
func (p *treePlanner) acceptEarlierChanges() {
	var latest *treeItem
	for _, it := range p.items {
		if p.ready[it] && it.isNewSave() && !it.extends() && (latest == nil || it.Level <= latest.Level) {
			latest = it
		}
	}
	var finishedAt int64
	if latest != nil {
		finishedAt = latest.lastChange()
	}
	if p.obs.Leader != nil {
		finishedAt = max(finishedAt, p.obs.Leader.Saved.UnixNano())
	}
	for _, it := range p.items {
		if p.ready[it] || p.held[it] || it.problem != "" {
			continue
		}
		switch {
		case it.hasShrunk() && p.hasSuccessor(it.stored):
		case max(it.lastChange(), it.lastDeletion()) > finishedAt || !p.isWholeBefore(it, latest) || !p.wasClosedBefore(it, finishedAt):
			continue
		}
		if it.extends() {
			it.Shard = it.stored.Shard
		}
		it.keepAsSideFileIfUnfinished()
		p.ready[it] = true
	}
}

// mayBeSideFile reports whether an entry can be stored as a side file. A save can if the task has neither
// announced it nor finished an earlier version.
func (it *treeItem) mayBeSideFile() bool {
	if it.Kind != savetree.Save {
		return it.Kind == savetree.Side
	}
	wasSave := it.stored != nil && it.stored.Kind == savetree.Save
	return !wasSave && it.announcement == nil
}

// isWholeBefore reports whether a closed entry may be stored because a later save has finished. save is
// nil if another rank has finished that save. The entry never replaces save as the primary entry.
func (p *treePlanner) isWholeBefore(it, save *treeItem) bool {
	switch {
	case save == nil && p.isNextVersionOfSave(it):
		return false
	case it.Kind != savetree.Save:
		return p.isSideFileWholeBefore(it)
	case it.mayBeSideFile() && it.looksUnfinished():
		// A rank that saves can still be writing its shard of the leading rank's save.
		isEarlier := save == nil && !p.HasOwnSave() || save != nil && it.Written <= save.Began
		return isEarlier && !p.Announced[it.Path] && !p.isUnfinishedSave(it, save)
	case it.isTemporary(), it.probe.Truncated:
		return false
	case it.extends():
		return !p.isInLatestSave(it.stored) || p.hasSuccessor(it.stored)
	case save == nil || it.Level <= save.Level || it.Written > save.Began:
		return false
	}
	isMixed := it.probe.IncompleteReason != "" || it.probe.Overwriting
	return !isMixed && !p.Announced[it.Path] && it.WrittenFiles > 0 && !it.isFarSmaller(p.expectedShape(it))
}

// isNextVersionOfSave reports whether an entry has a temporary form of the name of a stored save.
func (p *treePlanner) isNextVersionOfSave(it *treeItem) bool {
	return it.isTemporary() && slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool {
		return e.Kind == savetree.Save && savetree.IsTemporaryNameOf(it.Path, e.Path)
	})
}

// isUnfinishedSave reports whether an entry that looks unfinished belongs to the job's saves. save is as for
// isWholeBefore.
func (p *treePlanner) isUnfinishedSave(it, save *treeItem) bool {
	mayBeShard := p.Rank > 0 && it.isDir() && !p.PerRank // the leading rank can finish the directory
	switch leader := p.obs.Leader; {
	case it.Step == savetree.NoStep:
		return mayBeShard && !it.isTemporary()
	case mayBeShard && (leader == nil || leader.RestoredEntry || leader.Saved.UnixNano() < it.Written || p.leaderHas(it.Step)):
		return true
	case !it.isTemporary() && (save == nil || mayBeShard || it.Step == save.Step), save != nil && it.Series == save.Series:
		return true
	}
	return slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool { return e.Kind == savetree.Save && e.Series == it.Series })
}

// isSideFileWholeBefore implements isWholeBefore for a side file or a log.
func (p *treePlanner) isSideFileWholeBefore(it *treeItem) bool {
	n := it.nodes[0]
	if n.id.Mode.IsRegular() && it.text == nil && currentID(p.dir, n.path) != n.id { // the task is writing the file again
		return false
	}
	// A crash closes the file that the task was writing.
	hasCrashed := p.obs.Task != TaskRunning && p.obs.Task < TaskStopped
	mayBeTorn := hasCrashed && n.id.Size > 0 && it.isCutShort()
	return !mayBeTorn || it.stored == nil
}

// isInLatestSave reports whether the next attempt could need a stored entry to resume.
func (p *treePlanner) isInLatestSave(e *savetree.Entry) bool {
	if savetree.IsWithin(e.Path, p.Index.Primary) {
		return true
	}
	if e.Kind != savetree.Save || e.Level > LevelLatest {
		return false
	}
	if leader := p.obs.Leader; leader != nil && len(leader.KeptSteps) > 0 && leader.KeptSteps[0] == e.Step {
		return true
	}
	primary := p.storedEntry(p.Index.Primary)
	return e.Step == savetree.NoStep || p.isOwnPrimary(primary) && primary.Step == e.Step
}

// isOwnPrimary is false for a restored primary entry after which the leading rank has saved.
func (p *treePlanner) isOwnPrimary(primary *savetree.Entry) bool {
	return primary != nil && (!primary.Inherited || p.obs.Leader == nil)
}

// hasSuccessor reports whether the plan has a new save that can replace a stored entry.
func (p *treePlanner) hasSuccessor(e *savetree.Entry) bool {
	return slices.ContainsFunc(p.items, func(it *treeItem) bool {
		if !p.ready[it] || !it.isNewSave() || it.Path == e.Path {
			return false
		}
		isRenamed := it.stored == nil && it.Written == e.Written
		return isRenamed || !it.extends() && it.Level <= max(e.Level, LevelLatest)
	})
}

// mayRecordDeletion reports whether a deletion in a stored entry counts without a later save. A script
// that deletes its latest save before it writes the next one does so long after the previous save.
func (p *treePlanner) mayRecordDeletion(e *savetree.Entry, at int64) bool {
	switch {
	case !p.isInLatestSave(e):
		return true
	case savetree.IsWithin(e.Path, p.Index.Primary):
		leader := p.obs.Leader
		return e.Inherited && leader != nil && len(leader.KeptSteps) > 0 && leader.KeptSteps[0] != e.Step
	}
	return p.obs.Task == TaskSucceeded || at < p.newestSaveTime()+int64(SettleDelay)
}

// isTreeDue reports whether the finished changes are worth a recovery point.
func (p *treePlanner) isTreeDue() bool {
	primary, newest := p.storedEntry(p.Index.Primary), p.newestSaveTime()
	// Changes without a save count once the attempt has a save, or if the rank stores a part anyway.
	// The last part of a successful rank joins the later saves of the other ranks, so it must be up to date.
	hasLastPart := p.obs.Task == TaskSucceeded && p.InGang && p.HasStoredTree
	isRecording := newest > 0 || p.obs.Leader != nil || p.mustStorePart(p.obs) || hasLastPart
	amends := func(at int64) bool {
		switch {
		case p.obs.Task == TaskSucceeded || p.mustStorePart(p.obs):
			return isRecording
		case p.precedesLeaderSave(at):
			return true
		}
		return newest > 0 && at < newest+int64(amendWindow) && p.Amendments <= maxAmendments
	}
	for _, it := range p.items {
		switch {
		case !p.ready[it] || it.Kind == savetree.Log:
		case it.isNewSave(), it.isPointer && newest > 0 && p.Amendments <= maxAmendments:
			return true
		case it.hasShrunk() && p.blocker == nil && isRecording, it.modeChanged > 0 && p.blocker == nil && amends(it.modeChanged):
			return true
		case it.Kind == savetree.Side && isScratch(&it.Entry) && p.blocker == nil && p.precedesLeaderSave(it.Written):
			return true
		case it.Kind == savetree.Save || it.isDir() || isHidden(it.Path), it.extends() && it.changed.Files == 0:
		case !p.hasSideFileSettled(it):
		case amends(it.Written), p.blocker == nil && p.precedesLeaderSave(it.Began):
			return true
		case !it.isPointer && p.blocker == nil && (p.Index.Primary == "" || primary != nil && primary.Kind == savetree.Side && it.Level <= primary.Level):
			return true // the task keeps its state in small files
		}
	}
	if p.blocker != nil || !isRecording {
		return false
	}
	return slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool {
		if p.present[e.Path] || e.Kind == savetree.Log {
			return false
		}
		missing := p.pendingFor(e.Path).missing
		isSettled := p.obs.Task != TaskRunning || p.obs.Now.UnixNano()-missing >= int64(shortSettleDelay)
		isDue := e.Kind == savetree.Save || amends(missing)
		return isSettled && isDue && p.mayRecordDeletion(&e, missing)
	})
}

// hasSideFileSettled reports whether the task is unlikely to write a side file again at once.
func (p *treePlanner) hasSideFileSettled(it *treeItem) bool {
	if it.renamed || p.hasLived(it, shortSettleDelay) || p.obs.Task >= TaskStopped {
		return true
	}
	if p.obs.Task == TaskRunning { // a task that keeps its state in small files may never pause
		return p.newestSaveTime() == 0 && it.changed.Bytes > 0 && it.Written-it.Began >= int64(SettleDelay)
	}
	isAsLarge := it.changed.Bytes > 0 && (it.stored == nil || it.changed.Bytes >= it.stored.WrittenBytes)
	return it.isWholeJSON() || p.precedesLeaderSave(it.Written) || isAsLarge && p.newestSaveTime() == 0 && !p.obs.HasMovedDir
}

// precedesLeaderSave reports whether a change is older than a save of the leading rank that this rank's
// latest part does not reflect.
func (p *treePlanner) precedesLeaderSave(at int64) bool {
	if p.obs.Leader == nil {
		return false
	}
	saved := p.obs.Leader.Saved.UnixNano()
	return at <= saved && (!p.HasStoredTree || p.Index.Recorded < saved)
}

// dateDeletion keeps the deletion of an entry out of the earlier recovery points. The servers match a rank
// that has no share in a save by time.
func (p *treePlanner) dateDeletion(plan *TreePlan, e *savetree.Entry) {
	missing := time.Unix(0, p.pendingFor(e.Path).missing)
	if !plan.Index.Leads && missing.After(plan.Saved) {
		plan.Saved = missing
	}
}
