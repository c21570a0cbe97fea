package checkpoint

import (
	"path"
	"slices"
	"strings"
	"time"

	"llmos/transport/savetree"
)

// This file decides whether one changed entry of a tree is finished.

// AnnounceDelay is the time for a task to announce the step of a checkpoint whose name has no number.
const AnnounceDelay = 3 * time.Second

// lastChange returns the time of the latest write to an entry, or of its rename.
func (it *treeItem) lastChange() int64 {
	if it.Kind == savetree.Save {
		return it.probe.LastChange().UnixNano()
	}
	return max(it.Written, it.nodes[0].changed)
}

// lastDeletion returns the latest time at which the task can have deleted a file from an entry.
func (it *treeItem) lastDeletion() (last int64) {
	for _, n := range it.nodes {
		if n.isDir() {
			last = max(last, n.changed)
		}
	}
	return last
}

// isTemporary reports whether an entry has a temporary name, or is inside a temporary directory.
func (it *treeItem) isTemporary() bool {
	name := path.Base(it.Path)
	isHiddenState := it.Kind == savetree.Save && strings.HasPrefix(name, ".") && !strings.HasSuffix(name, ".metadata")
	return it.announcement == nil && (isHiddenState || savetree.HasTemporaryWord(name))
}

// looksUnfinished reports whether the name or the format of an entry suggests that the task has not finished it.
func (it *treeItem) looksUnfinished() bool {
	return it.isTemporary() || it.probe.IncompleteReason != "" || it.isCutShort()
}

// keepAsSideFileIfUnfinished makes an entry that looks unfinished a side file that belongs to no save. The
// entry then replaces no save as the primary entry, and no later save waits for it.
func (it *treeItem) keepAsSideFileIfUnfinished() {
	if !it.mayBeSideFile() || !it.looksUnfinished() {
		return
	}
	it.Kind = savetree.Side
	it.Level = LevelOther
	it.changed = Shape{}
	it.WrittenFiles = 0
	it.WrittenBytes = 0
}

func isHidden(name string) bool { return strings.HasPrefix(name, ".") || strings.Contains(name, "/.") }

// hasLived reports whether the task lived for the delay after the last change to an entry.
func (p *treePlanner) hasLived(it *treeItem, delay time.Duration) bool {
	return p.obs.Now.Sub(time.Unix(0, it.lastChange())) >= delay
}

// isClosed reports whether no process can write to an entry, and none was killed while it could.
func (p *treePlanner) isClosed(it *treeItem) bool {
	state := p.pendingFor(it.Path)
	if p.obs.Task == TaskRunning && IsOpenForWriting(p.dir.Root, p.dir.join(it.Path)) {
		state.seenOpen = it.fingerprint
		state.closedAt = 0
		return false
	}
	if state.closedAt == 0 && p.obs.Task == TaskRunning {
		state.closedAt = p.obs.Now.UnixNano()
	}
	return state.seenOpen != it.fingerprint || p.obs.Task == TaskRunning && it.probe.Complete
}

// wasClosedBefore is like isClosed for an entry that precedes a save. An entry that a scan saw open counts
// too if the task has finished the save since closing it, because no kill has then closed the entry.
func (p *treePlanner) wasClosedBefore(it *treeItem, finishedAt int64) bool {
	if p.isClosed(it) {
		return true
	}
	closedAt := p.pendingFor(it.Path).closedAt
	return closedAt != 0 && closedAt < finishedAt
}

// isSettled reports whether an entry is closed, and the task has exited in order or lived for the delay.
func (p *treePlanner) isSettled(it *treeItem, delay time.Duration) bool {
	return (p.obs.Task >= TaskStopped || p.hasLived(it, delay)) && p.isClosed(it)
}

// predecessor returns the previous stored save of an entry's series, or nil.
func (p *treePlanner) predecessor(it *treeItem) (found *savetree.Entry) {
	if it.stored != nil && it.rewrites {
		return it.stored
	}
	for i := range p.Index.Entries {
		e := &p.Index.Entries[i]
		if e.Series == it.Series && e.Step != it.Step && e.Path != it.Path && (found == nil || compareWritten(*e, *found) > 0) {
			found = e
		}
	}
	return found
}

// expectedShape returns what this rank wrote in the previous save of an entry's series. A save may
// shrink for good, so the shape of a save that waits for that reason counts too.
func (p *treePlanner) expectedShape(it *treeItem) (shape Shape) {
	if e := p.predecessor(it); e != nil {
		shape = Shape{Files: e.WrittenFiles, Bytes: e.WrittenBytes}
	}
	var before *treeItem
	for _, other := range p.series[it.Series] {
		if other.stored == nil && compareWritten(other.Entry, it.Entry) < 0 {
			before = other
		}
	}
	if before != nil && before.changed.Files > 0 && before.probe.IncompleteReason == "" && (shape.Files == 0 || before.changed.isSmallerThan(shape)) {
		return before.changed
	}
	return shape
}

// isFarSmaller reports whether a directory has fewer files than expected, or less than half the bytes.
func (it *treeItem) isFarSmaller(expected Shape) bool {
	return it.isDir() && (it.WrittenFiles < expected.Files || it.WrittenBytes < expected.Bytes/2)
}

func (it *treeItem) isSmaller(expected Shape) bool {
	return Shape{Files: it.WrittenFiles, Bytes: it.WrittenBytes}.isSmallerThan(expected)
}

// isFollowed reports whether the task has moved on from an entry: it has begun the next save of the
// series, or has finished or announced a later save.
func (p *treePlanner) isFollowed(it *treeItem) bool {
	last := it.probe.WriteTime.UnixNano()
	follows := func(e *savetree.Entry, finished bool) bool {
		switch {
		case e.Kind != savetree.Save || e.Inherited || e.Path == it.Path:
			return false
		case e.Series == it.Series:
			return e.Step != it.Step && e.Written >= last && compareWritten(*e, it.Entry) > 0 && !areShards(e, &it.Entry)
		}
		return finished && !e.Shard && e.Began > last+int64(burstGap) && e.Level <= it.Level && !eventOf(e).isWith(eventOf(&it.Entry))
	}
	return last <= p.LastAnnouncement && !p.obs.OnlyAnnounced && p.Rank == 0 && !p.PerRank ||
		slices.ContainsFunc(p.series[it.Series], func(other *treeItem) bool { return follows(&other.Entry, false) }) ||
		slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool { return follows(&e, true) })
}

// isNamedByPointer reports whether the task wrote a pointer to an entry after the last write to it.
func (p *treePlanner) isNamedByPointer(it *treeItem) bool {
	return it.WrittenFiles > 0 && slices.ContainsFunc(p.pointers, func(pointer *treeItem) bool {
		return pointer.Written >= it.probe.WriteTime.UnixNano() && namesEntry(pointerText(pointer.nodes[0], pointer.text), &it.Entry)
	})
}

// isSaveFinished reports whether this node has evidence that a save is finished.
func (p *treePlanner) isSaveFinished(it *treeItem) bool {
	e, ended := it.probe, p.obs.Task != TaskRunning
	expected := p.expectedShape(it)
	switch {
	case e.Truncated, it.isTemporary():
		return false
	case it.announcement != nil:
		// The task may begin its next save before the announcement is read.
		return e.Complete || !it.rewrites || !it.isSmaller(expected) || p.isSettled(it, shortSettleDelay)
	case p.Announced[it.Path] && it.rewrites && p.obs.Task != TaskSucceeded:
		return false
	case p.isOverwrittenTooOften(it) && !it.isExplicit() && p.LastAnnouncement == 0:
		return p.isClosed(it)
	case it.Step == savetree.NoStep && it.stored == nil && !ended && !p.hasLived(it, AnnounceDelay):
		return false
	case it.isExplicit():
		return true
	case e.ChangeTime.After(e.WriteTime) && !it.extends():
		// The entry was renamed while the agent was not watching its directory. It must not be stored
		// after its successor, because it would then be in no recovery point.
		return ended || p.isSettled(it, shortSettleDelay) || p.isFollowed(it) && p.isClosed(it)
	case e.IncompleteReason != "", it.WrittenFiles == 0 && it.stored == nil:
		return false
	case p.obs.Task == TaskSucceeded:
		return true
	case it.extends():
		return !it.stored.Shard && p.obs.Task != TaskTerminated && p.isSettled(it, shortSettleDelay)
	}
	return p.isInPlaceSaveFinished(it, expected)
}

// isOverwrittenTooOften reports whether a file is the task's whole save, is complete by its format, and
// has been rewritten for so long that it may never settle.
func (p *treePlanner) isOverwrittenTooOften(it *treeItem) bool {
	isOtherSave := func(other *treeItem) bool {
		return other != it && other.Kind == savetree.Save && other.Level <= LevelLatest
	}
	return !it.isDir() && it.probe.Complete && it.Written-it.Began >= int64(SettleDelay) && !slices.ContainsFunc(p.items, isOtherSave)
}

// isInPlaceSaveFinished implements isSaveFinished for a save that the task did not mark as finished.
func (p *treePlanner) isInPlaceSaveFinished(it *treeItem, expected Shape) bool {
	e, ended := it.probe, p.obs.Task != TaskRunning
	closedFor := func(delay time.Duration) bool { return (ended || p.hasLived(it, delay)) && p.isClosed(it) }
	switch {
	case p.isNamedByPointer(it) && !(it.rewrites && (e.Overwriting || it.isFarSmaller(expected))):
		return closedFor(shortSettleDelay)
	case p.isFollowed(it) && !it.isFarSmaller(expected):
		return closedFor(shortSettleDelay)
	case p.expectsMarker(it), e.Overwriting && (it.rewrites || !e.Extended):
		// Newer weights are harmless only if the script added them to a new checkpoint, as
		// save_pretrained does after save_state.
		return false
	case it.isFarSmaller(expected), !e.Complete && it.isSmaller(expected):
		// An entry that is overwritten never gets a successor, so it must be accepted eventually.
		return it.Series == it.Path && !ended && closedFor(shrunkSettleDelay)
	case expected.Files == 0 && p.isFirstInDirectory(it):
		return p.isSettled(it, shrunkSettleDelay)
	case e.Complete:
		return ended && (!e.MayGrow || expected.Files > 0 || p.obs.Task == TaskTerminated) || p.isSettled(it, shortSettleDelay)
	case p.obs.Task == TaskInterrupted:
		return false
	case p.obs.Task == TaskTerminated: // the signal may have ended the script in the middle of a save
		return expected.Files > 0 && it.WrittenBytes >= expected.Bytes && p.isClosed(it)
	case it.isDir() && expected.Files == 0 && p.obs.Task != TaskStopped: // a script can pause between two files
		return false
	}
	return p.isSettled(it, SettleDelay)
}

// expectsMarker reports whether the task is known to mark such a save when the save is finished.
func (p *treePlanner) expectsMarker(it *treeItem) bool {
	if p.LastAnnouncement > 0 && !it.probe.Complete && p.obs.Task != TaskStopped {
		return true
	}
	before := p.predecessor(it)
	return before != nil && slices.ContainsFunc(before.Files, func(f savetree.File) bool {
		return f.Path == path.Join(before.Path, doneMarker) && (!f.Inherited || p.Rank == 0)
	})
}

// isFirstInDirectory reports whether an entry may be the first of several files in a directory such as
// latest or final.
func (p *treePlanner) isFirstInDirectory(it *treeItem) bool {
	return it.stored == nil && it.Step == savetree.NoStep && !it.isDir() && isSaveDirName(path.Dir(it.Path))
}

// isSaveDirName reports whether a directory without a step is named like a single save.
func isSaveDirName(dir string) bool {
	name := strings.ToLower(path.Base(dir))
	return !checkpointParentDirRE().MatchString(name) && (fixedNameRE().MatchString(name) || name == "checkpoint" || name == "ckpt")
}

// isShardQuiet reports whether this rank has stopped writing a save that only the leading rank can
// finish. The servers use the shard only together with that rank's finished save.
func (p *treePlanner) isShardQuiet(it *treeItem) bool {
	e, ended := it.probe, p.obs.Task != TaskRunning
	expected := p.expectedShape(it)
	switch {
	case p.Rank == 0, e.Truncated, it.WrittenFiles == 0, it.isSmaller(expected) && (it.isFarSmaller(expected) || !it.isDir() || !p.hasLived(it, SettleDelay)):
		return false
	case p.LastAnnouncement > 0, p.expectsMarker(it), p.PerRank && p.obs.Leader != nil && p.obs.Leader.Explicit:
		return false // the rank marks its own saves
	case it.isTemporary() && (p.PerRank || !it.isDir() || p.obs.Leader == nil || it.Step == savetree.NoStep || !p.leaderHas(it.Step)):
		return false
	case e.IncompleteReason == "" && !e.Overwriting && p.obs.Leader == nil && !ended:
		return false // this rank may be the one that leads
	case ended && expected.Files > 0 && it.WrittenBytes >= expected.Bytes:
		return p.isClosed(it)
	}
	return p.isSettled(it, shortSettleDelay)
}

func (p *treePlanner) leaderHas(step int64) bool {
	return slices.Contains(p.obs.Leader.KeptSteps, step)
}

// isSideFileWhole reports whether a side file can be stored as it is now, without a later save.
func (p *treePlanner) isSideFileWhole(it *treeItem) bool {
	n := it.nodes[0]
	switch {
	case it.isTemporary():
		return false
	case !n.id.Mode.IsRegular(), it.renamed, p.obs.Task == TaskSucceeded:
		return true
	case it.text == nil && n.id.Size <= maxSnapshotBytes:
		return false
	case it.isCutShort():
		return p.isClosed(it) && p.hasLived(it, shrunkSettleDelay)
	case it.text == nil, n.id.Size == 0:
		return p.isSettled(it, shortSettleDelay)
	}
	return it.isPointer || it.isWholeJSON() || p.isClosed(it)
}
