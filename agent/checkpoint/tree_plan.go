package checkpoint

import (
	"bytes"
	"maps"
	"path"
	"slices"
	"strconv"
	"time"

	"llmos/transport/savetree"
)

// This file selects the changes that form a task's next tree.

const (
	// amendWindow is how long after a save a change of side files still belongs to that save.
	amendWindow   = shrunkSettleDelay
	maxAmendments = 4 // trees per save that add only side files and deletions
	// stalledTimeout is how long an unfinished save of a running task must be unchanged before the
	// user is told. Large models can have long pauses between files.
	stalledTimeout = time.Minute
	// slowCopyBytes is the size from which a rank reports its first shard before it copies the shard.
	slowCopyBytes = 16 << 20
)

// TreePlan is a tree to store.
type TreePlan struct {
	Index     *savetree.Index
	Stored    *savetree.Index  // set by AddTree: Index without the files that other ranks keep
	Lost      []savetree.Entry // set by AddTree: the entries whose data no longer exists
	Primary   savetree.Entry   // the entry that the part is named after
	LostFiles []string         // set by AddTree: the restored files in the primary entry whose data no longer exists
	Saves     []TreeSave
	Saved     time.Time // the latest change; zero if the plan only removes entries
	Explicit  bool      // the task marked the primary entry as finished
	First     bool      // no earlier save shows which ranks write the primary entry's series
	Level     uint32    // the fallback level of the part, which decides whether the rank leads
	// The servers are told that the primary entry is restored; see CheckpointTree.restored_entry.
	RestoredEntry bool

	accepted   []*treeItem
	dropped    map[string]DroppedEntry
	droppedFor time.Time // see TreeTracker.DroppedFor
}

// Decision is the result of planning.
type Decision struct {
	Tree *TreePlan // nil if there is nothing to store
	// A save that this rank has begun, and that the servers must wait for. Report it before the tree.
	Writing  *WritingSave
	Skipped  []SkippedSave
	Resolved []string // the announcements that need no further scan
	// The directory has training state that neither the stored tree nor Tree has.
	OmitsSave bool
}

// WritingSave is a save that a rank has not finished.
type WritingSave struct {
	Entry savetree.Entry
	Save  TreeSave
}

// SkippedSave tells the user why a save is not in the tree.
type SkippedSave struct{ Name, Reason string }

// treePlanner holds the state of one call to Plan.
type treePlanner struct {
	*TreeTracker
	*TreeScan
	series   map[string][]*treeItem // the changed saves of each series, oldest first
	pointers []*treeItem
	ready    map[*treeItem]bool
	held     map[*treeItem]bool // finished, but another entry of the same save is not
	blocker  *treeItem          // the oldest save that is omitted although it is newer than all others

	lacksQuiet map[*treeItem]bool // finished only by isWholeWithoutQuiet
}

// Plan decides which changes of a scan are finished. If several saves have finished since the last
// tree, the plan has only the oldest, so the caller must scan again after each Commit.
func (t *TreeTracker) Plan(s *TreeScan) (d Decision) {
	p := &treePlanner{TreeTracker: t, TreeScan: s, series: map[string][]*treeItem{}, ready: map[*treeItem]bool{}, held: map[*treeItem]bool{}}
	p.lacksQuiet = map[*treeItem]bool{}
	slices.SortFunc(s.items, func(a, b *treeItem) int { return compareWritten(a.Entry, b.Entry) })
	p.indexItems()
	p.findFinished()
	p.holdSavesThatLackRanks()
	for p.holdIncompleteSaves() {
	}
	p.acceptEarlierChanges()
	d.Writing = p.findWriting()
	d.Skipped = p.explainSkipped()
	d.Resolved = p.resolveAnnouncements(&d)
	p.deferLaterSaves()
	p.holdSideFiles()
	if p.isTreeDue() {
		d.Tree = p.buildTree()
	}
	d.OmitsSave = slices.ContainsFunc(p.items, func(it *treeItem) bool {
		return it.isNewSave() && (d.Tree == nil || !p.ready[it])
	})
	return d
}

func (p *treePlanner) indexItems() {
	var saves []*savetree.Entry
	for _, it := range p.items {
		p.noteVersion(it)
		if it.Kind == savetree.Save {
			p.series[it.Series] = append(p.series[it.Series], it)
			saves = append(saves, &it.Entry)
		}
	}
	for _, it := range p.items {
		text := pointerText(it.nodes[0], it.text)
		if it.Kind != savetree.Side || len(text) == 0 || it.isTemporary() {
			continue
		}
		it.isPointer = p.isPointer(&it.Entry, text) || slices.ContainsFunc(saves, func(e *savetree.Entry) bool { return namesEntry(text, e) })
		if it.isPointer {
			p.pointers = append(p.pointers, it)
		}
	}
}

// findFinished marks the entries that are finished, each by itself.
func (p *treePlanner) findFinished() {
	for _, it := range p.items {
		if state := p.pendingFor(it.Path); state.rejected == it.fingerprint {
			it.problem = state.reason
		}
		switch {
		case it.problem != "":
		case it.Kind == savetree.Log:
			p.ready[it] = isLogName(path.Base(it.Path)) || !it.isTemporary() // a temporary save grows as a log does
		case it.Kind == savetree.Side:
			if p.ready[it] = p.isSideFileWhole(it); p.ready[it] {
				it.keepAsSideFileIfUnfinished()
			}
		case it.extends() && it.changed.Files == 0 && !it.isExplicit(): // files were deleted, or logs written
			it.Shard = it.stored.Shard
			it.keepAsSideFileIfUnfinished()
			p.ready[it] = !it.hasShrunk() || p.mayRecordDeletion(it.stored, it.lastDeletion()) && p.isSettled(it, shortSettleDelay)
		case p.isSaveFinished(it):
			p.ready[it] = true
		case p.isShardQuiet(it):
			it.Shard = true
			p.ready[it] = true
		case p.isWholeWithoutQuiet(it):
			p.lacksQuiet[it] = true
			p.ready[it] = true
		}
	}
}

// hasShrunk reports whether the task has only deleted files from a stored save.
func (it *treeItem) hasShrunk() bool {
	return it.Kind == savetree.Save && it.extends() && it.changed.Files == 0 && len(it.Files) < len(it.stored.Files)
}

// isNewSave reports whether the task has written or announced training state in an entry.
func (it *treeItem) isNewSave() bool {
	if it.Kind != savetree.Save {
		return false
	}
	return it.changed.Files > 0 || it.stored == nil || it.Step != it.stored.Step || it.stored.Shard && !it.Shard
}

// holdIncompleteSaves holds back the finished entries of saves whose other entries are not finished.
// It reports whether it held any.
func (p *treePlanner) holdIncompleteSaves() (held bool) {
	for _, it := range p.items {
		if !p.ready[it] || it.Kind == savetree.Log || it.changed.Files == 0 || it.extends() || it.announcement != nil || p.obs.Task == TaskSucceeded {
			continue
		}
		if it.Kind == savetree.Save && p.isFollowed(it) && !p.hasUnsettledCompanion(it) {
			continue
		}
		if p.lacksCompanion(it) || p.hasUnfinishedSibling(it) || p.lacksRestOfSave(it) {
			p.ready[it] = false
			p.held[it] = true
			held = true
		}
	}
	return held
}

// hasUnsettledCompanion reports whether the task has written an entry's companion of the same step, which
// is not known to be finished yet.
func (p *treePlanner) hasUnsettledCompanion(it *treeItem) bool {
	if it.Step == savetree.NoStep || p.hasLived(it, shrunkSettleDelay) {
		return false
	}
	due := p.dueCompanions(&it.Entry)
	return slices.ContainsFunc(p.items, func(other *treeItem) bool {
		isUnsettled := !p.ready[other] && !p.held[other] && other.problem == ""
		return isUnsettled && other.Kind == savetree.Save && other.Step == it.Step && slices.Contains(due, other.Series)
	})
}

// lacksCompanion reports whether an entry that accompanied the earlier saves is still to come.
func (p *treePlanner) lacksCompanion(it *treeItem) bool {
	waited := p.hasLived(it, shrunkSettleDelay)
	for _, series := range p.dueCompanions(&it.Entry) {
		isSave := p.lastEvent(series).IsSave
		at := slices.IndexFunc(p.items, func(other *treeItem) bool {
			if it.Step == savetree.NoStep && p.precedesLatestSave(&other.Entry) { // for example, a save that the task has abandoned
				return false
			}
			// A new entry can continue a series in whose names no number looks like a step.
			isNext := other.Series == series || other.stored == nil && other.Step == savetree.NoStep && withoutNumbers(other.Path) == withoutNumbers(series)
			return isNext && (other.Step == it.Step || other.Step == savetree.NoStep || it.Step == savetree.NoStep) && other.changed.Files > 0
		})
		switch {
		case at >= 0 && p.ready[p.items[at]], !isSave && (waited || p.obs.Task == TaskStopped):
		case at >= 0 && p.items[at].problem == "", !waited:
			return true
		}
	}
	earlier := p.earlierEvents(&it.Entry)
	return !waited && len(earlier) > 0 && it.Series != it.Path && p.countWithStep(it) < earlier[len(earlier)-1].Entries
}

// countWithStep returns the number of finished entries with the same series and step as an entry.
func (p *treePlanner) countWithStep(it *treeItem) (n int) {
	for _, other := range p.items {
		if other.Series == it.Series && other.Step == it.Step && p.ready[other] && other.stored == nil {
			n++
		}
	}
	for _, e := range p.Index.Entries {
		if e.Series == it.Series && e.Step == it.Step {
			n++
		}
	}
	return n
}

// hasUnfinishedSibling reports whether the task is still writing another entry of the same save.
func (p *treePlanner) hasUnfinishedSibling(it *treeItem) bool {
	if it.Kind != savetree.Save || it.isExplicit() {
		return false
	}
	return slices.ContainsFunc(p.items, func(other *treeItem) bool {
		if other.Kind != savetree.Save || p.ready[other] || other.problem != "" || other.Level > LevelLatest || other.changed.Files == 0 && other.stored != nil {
			return false
		}
		if other.Series == it.Series {
			return other.Step == it.Step || areShards(&other.Entry, &it.Entry)
		}
		return !other.isTemporary() && !isBestName(other.Path) && eventOf(&other.Entry).isWith(eventOf(&it.Entry))
	})
}

// deferLaterSaves keeps only the oldest of several finished saves, so that each becomes a recovery
// point. It does not if a later save has overwritten a file that belongs to the oldest.
func (p *treePlanner) deferLaterSaves() {
	var saves []*treeItem
	for _, it := range slices.Backward(p.items) {
		isNext := len(saves) == 0 || it.Series == saves[0].Series && it.Step != saves[len(saves)-1].Step && !areShards(&it.Entry, &saves[len(saves)-1].Entry)
		if p.ready[it] && it.isNewSave() && it.Level == LevelNumbered && !it.extends() && isNext && len(saves) < max(p.Keep, 2) {
			saves = append(saves, it)
		}
	}
	if len(saves) < 2 || p.InMemory && p.obs.Task != TaskRunning && !p.InGang {
		return
	}
	oldest := saves[len(saves)-1]
	if slices.ContainsFunc(p.items, func(it *treeItem) bool {
		return p.ready[it] && it.Series == it.Path && it.Written >= oldest.Written && (it.isPointer || it.Level <= LevelLatest && it.Kind == savetree.Save)
	}) {
		return
	}
	for _, it := range p.items {
		if slices.ContainsFunc(saves[:len(saves)-1], func(later *treeItem) bool { return later.Step == it.Step }) && it.Step != oldest.Step {
			p.ready[it] = false
		}
	}
}

// newestSaveTime returns the time of the last write to the newest save that the tree will have from
// this task, or 0.
func (p *treePlanner) newestSaveTime() (newest int64) {
	for _, e := range p.Index.Entries {
		if e.Kind == savetree.Save && !e.Inherited {
			newest = max(newest, e.Written)
		}
	}
	for _, it := range p.items {
		if p.ready[it] && it.isNewSave() {
			newest = max(newest, it.lastChange())
		}
	}
	return newest
}

// holdSideFiles keeps the previous version of the side files that belong to an omitted save.
func (p *treePlanner) holdSideFiles() {
	newest := p.newestSaveTime()
	var omitted []*treeItem
	for _, it := range p.items {
		if it.Kind != savetree.Save || p.ready[it] || it.Level > LevelLatest && !it.isTemporary() {
			continue
		}
		omitted = append(omitted, it)
		if it.Began >= newest && it.isNewSave() && (p.blocker == nil || it.Began < p.blocker.Began) {
			p.blocker = it
		}
	}
	for _, it := range p.items {
		if it.Kind != savetree.Side || !p.ready[it] {
			continue
		}
		namesOmitted := slices.ContainsFunc(omitted, func(save *treeItem) bool { return p.pointsToNew(it, save, newest) })
		awaitsSave := it.Written > newest && !p.precedesLeaderSave(it.Written) && p.obs.Task != TaskSucceeded
		switch {
		case namesOmitted, isHidden(it.Path) && awaitsSave:
			p.ready[it] = false
		case it.isPointer, p.blocker == nil:
		case it.Step != savetree.NoStep && p.blocker.Step != savetree.NoStep:
			p.ready[it] = it.Step != p.blocker.Step
		case it.Written >= p.blocker.Began, it.Written > newest+int64(burstGap):
			p.ready[it] = false
		}
	}
}

// pointsToNew reports whether a side file would direct the next attempt to a save that has no stored version. A file
// that precedes the newest finished save must be a pointer, because a configuration or a note can mention any name.
func (p *treePlanner) pointsToNew(it, save *treeItem, newest int64) bool {
	text := pointerText(it.nodes[0], it.text)
	if save.stored != nil || !namesEntry(text, &save.Entry) {
		return false
	}
	target := string(bytes.TrimSpace(text))
	_, err := strconv.ParseInt(target, 10, 64)
	isOnlyName := err == nil || path.Base(target) == path.Base(save.Path)
	wasPointer := p.isPointer(&it.Entry, p.Files[it.Path].Text)
	return it.Written > newest || isOnlyName || wasPointer
}

// resolveAnnouncements returns the announcements that are stored already or can never be stored.
func (p *treePlanner) resolveAnnouncements(d *Decision) (resolved []string) {
	for _, name := range slices.Sorted(maps.Keys(p.obs.Announcements)) {
		at := slices.IndexFunc(p.items, func(it *treeItem) bool { return it.Path == name })
		stored := p.storedEntry(name)
		isStored := stored != nil && (stored.Step == p.obs.Announcements[name].Step || p.obs.Announcements[name].Step < 0)
		switch {
		case at < 0 && !p.present[name] && !isStored && p.isLatestAnnouncement(name):
			d.Skipped = append(d.Skipped, SkippedSave{path.Base(name), p.dir.join(name) + " does not exist in the working directory"})
		case at < 0, p.items[at].problem != "":
		case p.items[at].announcement == nil && !isStored:
			d.Skipped = append(d.Skipped, SkippedSave{path.Base(name), ModifiedAfterAnnouncement})
		case p.items[at].announcement != nil && p.items[at].isNewSave():
			continue
		}
		resolved = append(resolved, name)
	}
	return resolved
}

// isLatestAnnouncement is false for a save that the script may have rotated away since.
func (p *treePlanner) isLatestAnnouncement(name string) bool {
	at, latest := p.obs.Announcements[name].At, p.LastAnnouncement
	for _, other := range p.obs.Announcements { // unordered: computes a maximum
		if !other.At.IsZero() {
			latest = max(latest, other.At.UnixNano())
		}
	}
	return at.UnixNano() >= latest || at.IsZero()
}

// Reject omits the entry of a plan that contains the file name, until the entry changes. If the file is
// unreadable, the next scan may omit only the file; see pruneUnreadable. Reject returns false if the file is
// not part of a change.
func (t *TreeTracker) Reject(p *TreePlan, name, reason string, isUnreadable bool) bool {
	for _, it := range p.accepted {
		if savetree.IsWithin(name, it.Path) {
			if at := slices.IndexFunc(it.nodes, func(n *treeNode) bool { return n.path == name }); at > 0 && isUnreadable {
				t.unreadable[name] = unreadableFile{it.nodes[at].id, reason}
			}
			state := t.pendingFor(it.Path)
			state.rejected = it.fingerprint
			state.reason = reason
			return true
		}
	}
	return false
}
