package checkpoint

import (
	"slices"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file records the state of a checkpoint directory before the task starts.

// maxRestoredFiles limits the files of all ranks that a tracker follows.
const maxRestoredFiles = 1_000_000

// Restored describes what a restore has put into the directory.
type Restored struct {
	Tree     *savetree.Index   // the merged tree; nil if the task resumes from a single entry or from nothing
	Parts    []*chunk.Manifest // the merged parts
	Entry    string            // the name of the single entry that the task resumes from, or ""
	OtherJob bool              // another job saved the checkpoint
	// The part that this rank stored, if the job has the same ranks as then. It predicts the next saves.
	Own       *savetree.Index
	SameRanks bool

	Keepers  *Keepers         // nil if the rank keeps all restored files
	OnDemand map[string]bool  // the paths of the files that a read would fetch
	Older    []string         // the saves of Tree that do not belong to the latest save
	Omitted  []savetree.Entry // the saves for which the node had no space; Tree lacks them
}

func countRestoredFiles(tree *savetree.Index) (n int) {
	for i := range tree.Entries {
		n += len(tree.Entries[i].Files)
	}
	return min(n, maxRestoredFiles)
}

// SetBaseline records the directory as the task first sees it. The restored files become part of the
// task's tree. All other files belong to someone else until the task changes them.
func (t *TreeTracker) SetBaseline(dir TreeDir, r Restored) error {
	if r.Tree != nil {
		t.RestoredFiles = countRestoredFiles(r.Tree)
	}
	top, err := t.walk(dir, &Observation{})
	if err != nil {
		return err
	}
	nodes := map[string]*treeNode{}
	for _, n := range top.flatten(nil)[1:] {
		nodes[n.path] = n
		t.Foreign[n.path] = n.id
	}
	t.KnowsWriters = r.SameRanks && !r.OtherJob
	if r.Tree != nil {
		t.inheritTree(dir, r, nodes)
		return nil
	}
	for _, n := range t.partition(top, &Observation{}) {
		if n.name() == r.Entry && n.link == "" {
			it := t.describe(dir, n, &Observation{})
			t.inheritEntry(dir, it.Entry, r, nodes)
			t.Index.Primary = n.path
		}
	}
	return nil
}

func (t *TreeTracker) inheritTree(dir TreeDir, r Restored, nodes map[string]*treeNode) {
	t.Index.Primary = r.Tree.Primary
	t.Index.Started = r.Tree.Started
	t.Index.Forgotten = r.Tree.Forgotten
	t.Index.Parents = r.Tree.Parents
	// A rank that has never deleted a save must keep following the leading rank's retention.
	if t.Rank == 0 {
		t.Index.Rotating = r.Tree.Rotating
	} else if r.Own != nil {
		t.Index.Rotating = r.Own.Rotating
	}
	t.HasOnDemandFiles = len(r.OnDemand) > 0
	t.HasKeepers = r.Keepers != nil
	t.OwesPart = r.Keepers.includes(t.Rank)
	t.OlderSaves = r.Older
	t.RestoredRotating = r.Tree.Rotating
	for _, removal := range r.Tree.Removed {
		removal.Inherited = true
		t.Index.Removed = append(t.Index.Removed, removal)
	}
	for _, e := range r.Tree.Entries {
		t.inheritEntry(dir, e, r, nodes)
	}
	slices.SortFunc(t.Index.Entries, comparePaths)
	for _, e := range r.Omitted {
		keepsFile := func(f savetree.File) bool { return !f.Mode.IsDir() && !r.Keepers.isElsewhere(f, t.Rank) }
		if r.Keepers != nil && slices.ContainsFunc(e.Files, keepsFile) { // the other ranks' files must not return without these
			t.Index.Removed = append(t.Index.Removed, savetree.Removal{Path: e.Path, Before: r.Tree.Recorded, Dropped: true, Step: e.Step, IsShare: true, IsRestored: true})
		}
	}
	if !t.KnowsWriters || r.Own == nil {
		return
	}
	written := slices.DeleteFunc(slices.Clone(r.Own.Entries), func(e savetree.Entry) bool { return e.WrittenFiles == 0 || e.Kind == savetree.Log })
	slices.SortFunc(written, compareWritten)
	t.RestoredSeries = listRestoredSeries(written)
	for _, e := range written {
		if stored := t.storedEntry(e.Path); stored != nil {
			stored.WrittenFiles = e.WrittenFiles
			stored.WrittenBytes = e.WrittenBytes
			t.WroteLatestSave = t.WroteLatestSave || bindsRanks(&e) && !slices.Contains(r.Older, e.Path)
			t.recordSave(&e, t.isPointer(&e, t.Files[e.Path].Text), true)
		}
	}
}

// inheritEntry adds the files of a restored entry that the directory has to the tree.
func (t *TreeTracker) inheritEntry(dir TreeDir, e savetree.Entry, r Restored, nodes map[string]*treeNode) {
	files := e.Files
	e.Files = nil
	e.Inherited = true
	e.OtherJob = e.OtherJob || r.OtherJob
	e.Shard, e.Announced = false, false
	e.Renamed = false
	e.WrittenFiles, e.WrittenBytes = 0, 0
	for _, f := range files {
		n := nodes[f.Path]
		if n == nil || n.id.Mode.Type() != f.Mode.Type() {
			continue
		}
		tracked := trackedFile{ID: n.id, IsLinked: t.InMemory}
		isAsRestored := !f.Mode.IsRegular() || f.Size == n.id.Size && f.Modified == n.id.Modified
		if r.Tree != nil && isAsRestored {
			tracked.Elsewhere = r.Keepers.isElsewhere(f, t.Rank)
			tracked.OnDemand = r.OnDemand[f.Path]
			if f.Mode.IsRegular() {
				tracked.Origin = originOf(r.Parts[f.Part], f, tracked)
			}
		}
		if e.Kind == savetree.Side && !tracked.OnDemand {
			tracked.Text = pointerText(n, readSmallFile(dir, n))
		}
		inherited := n.toFile()
		inherited.Changed = f.Changed
		inherited.Inherited = true
		e.Files = append(e.Files, inherited)
		t.Files[f.Path] = tracked
		delete(t.Foreign, f.Path)
	}
	if len(e.Files) > 0 {
		t.Index.Entries = append(t.Index.Entries, e)
	}
}

func originOf(part *chunk.Manifest, f savetree.File, tracked trackedFile) FileOrigin {
	origin := FileOrigin{Part: part.Digest(), Path: f.Stored}
	if tracked.Elsewhere || tracked.OnDemand { // the rank never stores the file from the directory
		return origin
	}
	if file, found := part.FindFile(f.Stored); found {
		origin.Sum = part.FileSum(file)
	}
	return origin
}
