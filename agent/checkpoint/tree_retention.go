package checkpoint

import (
	"archive/zip"
	"bytes"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"syscall"

	"llmos/transport/savetree"
)

// This file omits older saves from the tree of a script that never deletes them.

const (
	maxStateBytes    = 16 << 20 // how much of a save's description is searched for the best checkpoint
	maxBestPathBytes = 4096
)

// applyRetention removes the entries of all but the latest saves of each series from a plan.
func (p *treePlanner) applyRetention(plan *TreePlan) {
	x := plan.Index
	bySeries := map[string][]savetree.Entry{}
	for _, e := range x.Entries {
		isSave := e.Kind == savetree.Save || e.Series == plan.Primary.Series
		if isSave && e.Series != e.Path && !p.isRotating(x, e.Series) {
			bySeries[e.Series] = append(bySeries[e.Series], e)
		}
	}
	var old []savetree.Entry
	for _, entries := range bySeries {
		old = append(old, p.olderSaves(entries)...)
	}
	if len(old) == 0 {
		return
	}
	slices.SortFunc(old, compareWritten)
	isNamed := p.namedSaves(plan)
	named := map[int64]bool{plan.Primary.Step: true} // a save is kept whole, in all its series
	for _, e := range old {
		named[e.Step] = named[e.Step] || isNamed(&e)
	}
	for _, e := range x.Entries {
		if e.Kind == savetree.Save && e.Step != savetree.NoStep && p.isRotating(x, e.Series) {
			named[e.Step] = true
		}
	}
	for _, e := range old {
		if !named[e.Step] && !p.isNeededByLeader(&e) {
			p.drop(plan, e)
		}
	}
	x.Entries = slices.DeleteFunc(x.Entries, func(e savetree.Entry) bool {
		_, dropped := plan.dropped[e.Path]
		return dropped
	})
}

// isRotating reports whether the script deletes from a series itself. Another rank can lead until the rank
// that deletes has stored its first part.
func (p *treePlanner) isRotating(x *savetree.Index, series string) bool {
	return slices.Contains(x.Rotating, series) || x.Leads && slices.Contains(p.RestoredRotating, series)
}

// drop records that a plan omits an entry.
func (p *treePlanner) drop(plan *TreePlan, e savetree.Entry) {
	plan.dropped[e.Path] = p.describeDropped(e)
	plan.remove(savetree.Removal{Path: e.Path, Before: plan.Index.Recorded, Dropped: true, Step: e.Step,
		IsShare: !e.Inherited || p.keepsShareOf(&e), IsRestored: e.Inherited})
}

func (p *treePlanner) describeDropped(e savetree.Entry) DroppedEntry {
	dropped := DroppedEntry{ID: currentID(p.dir, e.Path), Series: e.Series, Step: e.Step, Age: ageOf(&e)}
	if stored := p.storedEntry(e.Path); stored != nil && stored.Inherited && p.HasKeepers {
		dropped.Restored = new(*stored)
		dropped.Files = map[string]trackedFile{}
		for _, f := range stored.Files {
			dropped.Files[f.Path] = p.Files[f.Path]
		}
	}
	return dropped
}

// undrop returns a dropped entry to the tree. The next scan finds any entry that was not restored as a new
// entry.
func (t *TreeTracker) undrop(name string) {
	dropped := t.Dropped[name]
	delete(t.Dropped, name)
	if dropped.Restored == nil {
		t.Returned[name] = dropped.Age
		return
	}
	maps.Copy(t.Files, dropped.Files)
	t.OwesPart = t.OwesPart || t.keepsShareOf(dropped.Restored) && t.hasOnlyRestoredFiles()
	t.Index.Entries = append(slices.Clip(t.Index.Entries), *dropped.Restored)
	slices.SortFunc(t.Index.Entries, comparePaths)
	t.Index.Removed = slices.DeleteFunc(slices.Clone(t.Index.Removed), func(r savetree.Removal) bool { return r.Dropped && r.Path == name })
}

// olderSaves returns the entries of a series that precede its latest saves.
func (p *treePlanner) olderSaves(entries []savetree.Entry) []savetree.Entry {
	keep := p.Keep
	if p.InMemory {
		keep = 1
	}
	slices.SortFunc(entries, compareWritten)
	steps := map[int64]bool{}
	var old []savetree.Entry
	for i := len(entries) - 1; i >= 0; i-- {
		e := &entries[i]
		isShard := !p.InMemory && i+1 < len(entries) && steps[entries[i+1].Step] && areShards(e, &entries[i+1])
		// Entries that the script overwrites in turn are shards or slots, and do not accumulate.
		isSlot := e.Rewritten && !countsSavesRE().MatchString(e.Path) && !e.Files[0].Mode.IsDir()
		switch {
		case steps[e.Step], isShard, isSlot:
			steps[e.Step] = true
		case keep > 0:
			steps[e.Step] = true
			keep--
		default:
			old = append(old, *e)
		}
	}
	return old
}

// isNeededByLeader reports whether the leading rank may keep the save to which a shard belongs.
func (p *treePlanner) isNeededByLeader(e *savetree.Entry) bool {
	switch leader := p.obs.Leader; {
	case p.InMemory:
		return false
	case leader == nil:
		return p.Rank > 0 && !p.obs.Leads
	default:
		return p.leaderHas(e.Step) || e.Began > leader.Saved.UnixNano() && !e.Inherited
	}
}

// namedSaves returns a function that reports whether a pointer file or the latest save names an entry.
func (p *treePlanner) namedSaves(plan *TreePlan) func(*savetree.Entry) bool {
	var texts [][]byte
	for _, e := range plan.Index.Entries {
		if e.Kind == savetree.Side && e.Series == e.Path {
			texts = append(texts, p.textOf(plan, &e))
		}
	}
	if !p.InMemory {
		texts = append(texts, readBestPath(p.dir, &plan.Primary))
	}
	return func(e *savetree.Entry) bool {
		return slices.ContainsFunc(texts, func(text []byte) bool { return len(text) > 0 && namesEntry(text, e) })
	}
}

// readBestPath returns the path that a save of the Trainer or of Lightning records for the best
// checkpoint, or nil.
func readBestPath(dir TreeDir, save *savetree.Entry) []byte {
	name := bestPathFile(save)
	if name == "" {
		return nil
	}
	f, err := dir.Root.OpenFile(dir.join(name), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	return parseBestPath(save, f)
}

// bestPathFile returns the file in which a save may record the best checkpoint, or "".
func bestPathFile(save *savetree.Entry) string {
	switch {
	case save.Files[0].Mode.IsDir():
		return path.Join(save.Path, trainerStateFile)
	case path.Ext(save.Path) == ".ckpt":
		return save.Path
	}
	return ""
}

// parseBestPath reads the best checkpoint's path from f, which is the bestPathFile of a save.
func parseBestPath(save *savetree.Entry, f io.ReaderAt) []byte {
	if save.Files[0].Mode.IsDir() {
		state, _ := io.ReadAll(io.NewSectionReader(f, 0, maxStateBytes)) // a partial result names nothing
		_, rest, _ := bytes.Cut(state, []byte(`"best_model_checkpoint"`))
		value, _, _ := bytes.Cut(rest[:min(len(rest), maxBestPathBytes)], []byte(","))
		return value
	}
	archive, err := zip.NewReader(f, save.Files[0].Size)
	if err != nil || len(archive.File) == 0 {
		return nil
	}
	pickle, err := archive.File[0].Open() // PyTorch writes data.pkl first
	if err != nil {
		return nil
	}
	defer pickle.Close()
	state, _ := io.ReadAll(io.LimitReader(pickle, maxStateBytes))
	_, rest, _ := bytes.Cut(state, []byte("best_model_path"))
	if end := bytes.Index(rest[:min(len(rest), maxBestPathBytes)], []byte(".ckpt")); end >= 0 {
		return rest[:end+len(".ckpt")]
	}
	return nil
}
