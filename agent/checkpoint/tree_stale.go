package checkpoint

import (
	"slices"
	"time"

	"llmos/transport/savetree"
)

// This file finds the files in a directory that would mislead a task which resumes from a tree.

// StaleQuery describes a directory into which a tree is about to be restored.
type StaleQuery struct {
	Tree     *savetree.Index
	OwnerUID int // negative allows any owner
	// Between these times, neither the job nor the job that it resumed from was running.
	IdleFrom, IdleUntil time.Time
	OwnOnly             bool // the tree may lack the files of other ranks
}

// FindStale returns the paths that the job wrote and the tree lacks: later saves, partial saves, and
// saves that the script has deleted on another node. foreign lists the later saves of other jobs.
func FindStale(dir TreeDir, q StaleQuery) (stale, foreign []string, err error) {
	t := NewTreeTracker(TreeOptions{}, "", time.Time{})
	t.Index.Entries = q.Tree.Entries
	t.RestoredFiles = countRestoredFiles(q.Tree)
	obs := &Observation{}
	top, err := t.walk(dir, obs)
	if err != nil {
		return nil, nil, err
	}
	f := staleFinder{StaleQuery: q, files: q.Tree.FilesByPath(), series: map[string]bool{}, removed: map[string]savetree.Removal{}, step: savetree.NoStep}
	for _, e := range q.Tree.Entries {
		f.series[e.Series] = f.series[e.Series] || e.Kind != savetree.Log
		if e.Path == q.Tree.Primary {
			f.step = e.Step
		}
	}
	for _, r := range q.Tree.Removed {
		f.removed[r.Path] = r
	}
	for _, n := range t.partition(top, obs) {
		if _, restored := f.files[n.path]; restored {
			stale = f.appendExtraFiles(stale, n)
			continue
		}
		switch it := t.describe(dir, n, obs); {
		case !f.isMisleading(it):
		case f.isOwn(n, it.Written):
			stale = append(stale, n.path)
		case it.Written > q.Tree.Recorded && f.series[it.Series]:
			foreign = append(foreign, n.path)
		}
	}
	return stale, foreign, nil
}

type staleFinder struct {
	StaleQuery
	files   map[string]savetree.File
	series  map[string]bool
	removed map[string]savetree.Removal
	step    int64 // of the primary entry
}

// isOwn reports whether the job, or the job that it resumed from, can have written a file.
func (f *staleFinder) isOwn(n *treeNode, written int64) bool {
	at := time.Unix(0, written)
	wasIdle := at.After(f.IdleFrom) && at.Before(f.IdleUntil)
	return (f.OwnerUID < 0 || int(n.id.UID) == f.OwnerUID) && written >= f.Tree.Started && !wasIdle
}

// isMisleading reports whether a framework could take an entry that the tree lacks for a save.
func (f *staleFinder) isMisleading(it *treeItem) bool {
	removal, wasRemoved := f.removed[it.Path]
	switch {
	case it.Kind == savetree.Log, it.Written <= f.Tree.Forgotten, f.OwnOnly && it.Step <= f.step:
		return false
	case wasRemoved && removal.Dropped: // a shared file system would still have the entry
		return it.Written > removal.Before
	}
	isUnfinished := it.isTemporary() && (it.Kind == savetree.Save || it.Written > f.Tree.Recorded) || it.probe.IncompleteReason != ""
	return wasRemoved || f.series[it.Series] || isUnfinished
}

// appendExtraFiles appends the job's files below a restored directory that the tree lacks.
func (f *staleFinder) appendExtraFiles(stale []string, dir *treeNode) []string {
	for _, n := range dir.children {
		_, restored := f.files[n.path]
		hasRestored := slices.ContainsFunc(n.flatten(nil), func(n *treeNode) bool { _, found := f.files[n.path]; return found })
		if restored || hasRestored {
			stale = f.appendExtraFiles(stale, n)
		} else if !f.OwnOnly && !isLogName(n.name()) && f.isOwn(n, n.written) {
			stale = append(stale, n.path)
		}
	}
	return stale
}
