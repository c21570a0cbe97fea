package checkpoint

import (
	"slices"
	"strings"
	"time"

	"llmos/transport/savetree"
)

// This file accepts the in-place saves that get no quiet period, because the task overwrites them too soon
// or crashes. The sizes or formats of the files, and their order, must show that such a save is whole.

// fileClockSlack exceeds the resolution of file times.
const fileClockSlack = 20 * time.Millisecond

// fileVersions is what the scans saw of a file that the task may overwrite.
type fileVersions struct {
	count   int    // the number of closed versions since the file was stored
	written int64  // of the latest closed version
	shape   Shape  // of the latest closed version
	repeats bool   // the latest two closed versions have about the same size
	open    string // the file's fingerprint, if the file was open for writing at the latest scan
}

// noteVersion updates the versions of a save that the task may overwrite.
func (p *treePlanner) noteVersion(it *treeItem) {
	mayBeOverwritten := it.rewrites || !it.isDir() && !isStepName(it.nodes[0].name())
	if it.Kind != savetree.Save || it.isExplicit() || !mayBeOverwritten || p.obs.Task != TaskRunning {
		return
	}
	seen := &p.pendingFor(it.Path).versions
	switch {
	case it.Written == seen.written:
	case IsOpenForWriting(p.dir.Root, p.dir.join(it.Path)):
		seen.open = it.fingerprint
	default:
		repeats := seen.shape.Bytes > 0 && !it.changed.isSmallerThan(seen.shape) && !seen.shape.isSmallerThan(it.changed)
		*seen = fileVersions{count: seen.count + 1, written: it.Written, shape: it.changed, repeats: repeats}
	}
}

// isWholeWithoutQuiet reports whether an unmarked save is whole, although isSaveFinished has no evidence.
func (p *treePlanner) isWholeWithoutQuiet(it *treeItem) bool {
	e, state := it.probe, p.pendingFor(it.Path)
	switch {
	case it.isTemporary(), it.changed.Files == 0, it.extends(), e.Truncated, e.IncompleteReason != "", e.Overwriting:
		return false
	case p.Announced[it.Path], p.expectsMarker(it), state.versions.open == it.fingerprint, state.seenOpen == it.fingerprint:
		return false
	case p.obs.Task == TaskRunning:
		return p.isWholeWhileRunning(it)
	case p.obs.Task >= TaskStopped, p.obs.HasMovedDir:
		return false
	}
	crash := crashEvidence{wasKilled: p.obs.WasKilled, wasQuiet: p.hasLived(it, shortSettleDelay)}
	crash.checkEnd = func() FileEnd { return p.checkResizedFiles(it) }
	if expected := p.expectedShape(it); expected.Files > 0 {
		return crash.matches(it.changed, expected)
	}
	if it.stored != nil { // another job or another rank wrote the restored save
		return !it.isDir() && crash.matches(it.changed, Shape{Files: 1, Bytes: it.stored.Files[0].Size})
	}
	// A shared directory outlives the attempt, and its other ranks may still be writing.
	if p.obs.CoveredRanks > 0 || it.changed.Bytes == 0 {
		return false
	}
	hasSave := slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool { return e.Kind == savetree.Save })
	return crash.acceptsFirst(isStepName(it.nodes[0].name()), hasSave)
}

// isWholeWhileRunning reports whether a closed, overwritten save has the size of an earlier version.
func (p *treePlanner) isWholeWhileRunning(it *treeItem) bool {
	seen := p.pendingFor(it.Path).versions
	isDue := p.hasLived(it, shortSettleDelay) || it.Written-it.Began >= int64(shortSettleDelay)
	switch {
	case seen.written != it.Written || !isDue:
		return false
	case !it.rewrites:
		return !it.isDir() && p.isBetweenSaves(it) && (seen.repeats || seen.count > 1 && p.checkResizedFiles(it) == endPresent)
	case seen.repeats && !it.isDir(), it.changed == p.expectedShape(it):
		return true
	}
	if end := p.checkResizedFiles(it); end != endUnknown {
		crash := crashEvidence{wasQuiet: p.hasLived(it, shortSettleDelay), checkEnd: func() FileEnd { return end }}
		return crash.matches(it.changed, p.expectedShape(it))
	}
	// A script can close a file and append to it, so a save of a new size gets more time.
	return !it.isSmaller(p.expectedShape(it)) && it.Written-it.Began >= int64(SettleDelay)
}

// checkResizedFiles checks the end of each written file whose size differs from that in the previous save. The
// result is endPresent only if all those files have their end.
func (p *treePlanner) checkResizedFiles(it *treeItem) FileEnd {
	state := p.pendingFor(it.Path)
	if state.endChecked == it.fingerprint {
		return state.end
	}
	sizes := map[string]int64{}
	if before := p.predecessor(it); before != nil {
		for _, f := range before.Files {
			sizes[it.Path+strings.TrimPrefix(f.Path, before.Path)] = f.Size
		}
	}
	state.endChecked = it.fingerprint
	state.end = endPresent
	for _, n := range it.nodes {
		size, existed := sizes[n.path]
		if !n.id.Mode.IsRegular() || isLogName(n.name()) || existed && size == n.id.Size {
			continue
		}
		if state.end = CheckFileEnd(p.dir.Root, p.dir.join(n.path)); state.end != endPresent {
			break
		}
	}
	return state.end
}

// isBetweenSaves reports whether the task has paused for longer than it took to write the files of an
// entry's save. It replaces isCutOff until a stored save shows the order of those files.
func (p *treePlanner) isBetweenSaves(it *treeItem) bool {
	first, last := it.Written, it.Written
	for _, other := range p.items {
		if p.isSameInPlaceSave(it, other) {
			first = min(first, other.Written)
			last = max(last, other.Written)
		}
	}
	return p.obs.Now.UnixNano()-last > last-first
}

// isSameInPlaceSave reports whether the changed entry other has training state of the same save as it.
func (p *treePlanner) isSameInPlaceSave(it, other *treeItem) bool {
	switch {
	case other.Kind != savetree.Save, other.changed.Files == 0, other.problem != "", other.isTemporary(), isBestName(other.Path):
		return false
	case other.Series == it.Series:
		return other.Step == it.Step || areShards(&other.Entry, &it.Entry)
	}
	return !p.isLeftBehind(it, other.Path) && eventOf(&other.Entry).isWith(eventOf(&it.Entry))
}

// isLeftBehind reports whether the task keeps overwriting an entry without writing the save name again.
func (p *treePlanner) isLeftBehind(it *treeItem, name string) bool {
	other := p.pendingFor(name).versions
	return other.open == "" && other.count <= 1 && p.pendingFor(it.Path).versions.count >= other.count+2
}

// lacksRestOfSave reports whether another entry of the same save is unfinished, or is from an earlier save.
func (p *treePlanner) lacksRestOfSave(it *treeItem) bool {
	isUnfinished := func(other *treeItem) bool { return !p.ready[other] && p.isSameInPlaceSave(it, other) }
	return p.lacksQuiet[it] && slices.ContainsFunc(p.items, isUnfinished) || p.isCutOff(it)
}

// isCutOff reports whether the task has overwritten an entry, but not yet a file that followed the entry in
// the stored save. That file can differ from its stored version, because the agent does not store every save.
func (p *treePlanner) isCutOff(it *treeItem) bool {
	if it.Kind != savetree.Save || it.stored == nil || !it.rewrites || it.isExplicit() {
		return false
	}
	isQuiet := p.hasLived(it, SettleDelay) || p.obs.Task >= TaskStopped
	if isQuiet || it.isDir() && it.probe.Complete {
		return false
	}
	isStale := func(written int64) bool { return written < it.Written-int64(fileClockSlack) }
	if it.isDir() && slices.ContainsFunc(it.Files, func(f savetree.File) bool { return isStale(f.Changed) && wasLast(it.stored, f.Path) }) {
		return true
	}
	return slices.ContainsFunc(p.Index.Entries, func(e savetree.Entry) bool {
		follows := e.Path != it.Path && e.Written >= it.stored.Written && eventOf(&e).isWith(eventOf(it.stored))
		if !follows || e.Kind == savetree.Log || e.Rank != it.stored.Rank || isBestName(e.Path) || !p.present[e.Path] {
			return false
		}
		if at := slices.IndexFunc(p.items, func(other *treeItem) bool { return other.Path == e.Path }); at >= 0 {
			other := p.items[at]
			return other.Kind != savetree.Log && (isStale(other.Written) || p.lacksQuiet[it] && !p.ready[other] && other.problem == "")
		}
		// The task may write an unchanged entry only once.
		return p.lacksQuiet[it] && !isStepName(e.Path) && !e.Files[0].Mode.IsDir() && !p.isLeftBehind(it, e.Path)
	})
}

// wasLast reports whether name is a file of the training state that the task wrote last in a stored directory.
func wasLast(e *savetree.Entry, name string) bool {
	return slices.ContainsFunc(e.Files, func(f savetree.File) bool {
		return f.Path == name && f.Mode.IsRegular() && f.Changed >= e.Written && !isLogName(name)
	})
}
