package checkpoint

import (
	"io"
	"slices"

	"llmos/transport/savetree"
)

// This file decides which files of a merged tree a node needs before the task starts.

// Limits on the small files of the latest save that a node fetches for all ranks. Frameworks read those
// files one at a time, so each would add a round trip to the load.
const (
	maxSmallFiles      = 4096
	maxSmallFilesBytes = 4 << 20
)

// RestorePlan classifies the entries and files of a merged tree for one rank.
type RestorePlan struct {
	Tree *savetree.Index
	// Likely has the paths of the files that the rank will almost certainly read. They are in one part.
	Likely map[string]bool
	// Small has the paths of the other files that the node should have before the task starts.
	Small  map[string]bool
	latest map[string]bool // the entries of the latest save
}

// PlanRestore classifies tree, which is the merge of parts for the rank that resumes from parts[main].
// isOwnPart is true if that rank stored parts[main], in an attempt with the same number of ranks. A file of up
// to maxSmallFileBytes is small.
func PlanRestore(tree *savetree.Index, parts []*savetree.Index, main int, isOwnPart bool, maxSmallFileBytes int64) *RestorePlan {
	p := &RestorePlan{Tree: tree, Likely: map[string]bool{}, Small: map[string]bool{}, latest: findLatestSave(tree, parts, main)}
	likelyPart := p.onlyWriter()
	if likelyPart < 0 && isOwnPart {
		likelyPart = main
	}
	filesLeft, bytesLeft := maxSmallFiles, int64(maxSmallFilesBytes)
	for i := range tree.Entries {
		e := &tree.Entries[i]
		for _, f := range e.Files {
			switch {
			case !f.Mode.IsRegular():
			case p.latest[e.Path] && f.Part == likelyPart:
				p.Likely[f.Path] = true
			case f.Size == 0, e.Kind == savetree.Side && f.Size <= maxSnapshotBytes:
				p.Small[f.Path] = true
			case p.latest[e.Path] && f.Size <= min(maxSmallFileBytes, bytesLeft) && filesLeft > 0:
				p.Small[f.Path] = true
				filesLeft--
				bytesLeft -= f.Size
			}
		}
	}
	return p
}

// findLatestSave returns the entries that belong to the save from which the ranks resume: the primary
// entry of each part, and the other saves with the step of such an entry.
func findLatestSave(tree *savetree.Index, parts []*savetree.Index, main int) map[string]bool {
	steps := map[int64]bool{}
	for i, part := range parts {
		for _, e := range part.Entries {
			if savetree.IsWithin(e.Path, part.Primary) && (i == main || !e.Inherited) {
				steps[e.Step] = true
			}
		}
	}
	for _, e := range tree.Entries {
		if e.Path == tree.Primary {
			steps[e.Step] = true
		}
	}
	latest := map[string]bool{}
	for _, e := range tree.Entries {
		isState := e.Kind == savetree.Save && e.Level <= LevelLatest
		if savetree.IsWithin(e.Path, tree.Primary) || isState && (steps[e.Step] || e.Step == savetree.NoStep) {
			latest[e.Path] = true
		}
	}
	return latest
}

// onlyWriter returns the part that has almost all data of the latest save, or -1 if the save is sharded.
// Every rank loads such a save.
func (p *RestorePlan) onlyWriter() int {
	const otherPartsDivisor = 100
	bytesByPart := map[int]int64{}
	var total int64
	for i := range p.Tree.Entries {
		for _, f := range p.Tree.Entries[i].Files {
			if p.latest[p.Tree.Entries[i].Path] {
				bytesByPart[f.Part] += f.Size
				total += f.Size
			}
		}
	}
	for part, size := range bytesByPart {
		if size > 0 && total-size <= total/otherPartsDivisor {
			return part
		}
	}
	return -1
}

// IsImmutable reports whether an entry is a save that the script does not overwrite, so that several
// directories can link its files.
func IsImmutable(e *savetree.Entry) bool {
	return e.Kind == savetree.Save && e.Series != e.Path && !e.Rewritten
}

// OlderSaves returns the paths of the saves that do not belong to the latest save.
func (p *RestorePlan) OlderSaves() (names []string) {
	for _, e := range p.Tree.Entries {
		if e.Kind == savetree.Save && !p.latest[e.Path] {
			names = append(names, e.Path)
		}
	}
	return names
}

// OmitOlderSaves removes the numbered saves from the tree, except for the latest save and the saves that
// a pointer file or the latest save names. open returns the data of a file.
func (p *RestorePlan) OmitOlderSaves(open func(savetree.File) io.ReaderAt) (omitted []savetree.Entry) {
	texts := p.pointerTexts(open)
	keptSteps := map[int64]bool{}
	for i := range p.Tree.Entries {
		e := &p.Tree.Entries[i]
		isNamed := slices.ContainsFunc(texts, func(text []byte) bool { return len(text) > 0 && namesEntry(text, e) })
		if e.Kind == savetree.Save && (p.latest[e.Path] || isNamed) {
			keptSteps[e.Step] = true
		}
	}
	p.Tree.Entries = slices.DeleteFunc(p.Tree.Entries, func(e savetree.Entry) bool {
		if !IsImmutable(&e) || keptSteps[e.Step] || isBestName(e.Path) {
			return false
		}
		omitted = append(omitted, e)
		p.Tree.Removed = append(p.Tree.Removed, savetree.Removal{Path: e.Path, Before: p.Tree.Recorded, Dropped: true, Step: e.Step})
		return true
	})
	return omitted
}

// pointerTexts returns the texts that may name a save.
func (p *RestorePlan) pointerTexts(open func(savetree.File) io.ReaderAt) (texts [][]byte) {
	files := p.Tree.FilesByPath()
	for i := range p.Tree.Entries {
		e := &p.Tree.Entries[i]
		top := e.Files[0]
		switch state := files[bestPathFile(e)]; {
		case top.Link != "":
			texts = append(texts, []byte(top.Link))
		case e.Kind == savetree.Side && top.Size > 0 && top.Size <= maxPointerBytes:
			texts = append(texts, readRange(open(top), 0, top.Size))
		case p.latest[e.Path] && state.Size > 0:
			texts = append(texts, parseBestPath(e, open(state)))
		}
	}
	return texts
}
