package checkpoint

import (
	"llmos/proto/util/lazyregexp"
	"llmos/transport/savetree"
)

// This file applies "ranks: each" to a directory that several ranks share. No file there shows its
// writer, so a save must have a file for each rank.

var (
	rankWordRE = lazyregexp.New(`(?i)rank[-_=]?[0-9]+[-_.]?`)
	// One rank writes all files such as model-00001-of-00004.safetensors.
	pieceNumberRE = lazyregexp.New(`[0-9]+-of-[0-9]+`)
)

// holdSavesThatLackRanks holds back the finished saves that have too few files for the ranks. The rule
// ends once a stored save shows that the script does not name its files by rank.
func (p *treePlanner) holdSavesThatLackRanks() {
	if !p.PerRank || p.obs.CoveredRanks == 0 || p.obs.Task == TaskSucceeded {
		return
	}
	primary := p.storedEntry(p.Index.Primary)
	for _, it := range p.items {
		// One rank may write a final model, which does not replace a numbered save.
		isOutranked := primary != nil && !primary.OtherJob && primary.Level < it.Level
		isState := it.isNewSave() && !it.extends() && bindsRanks(&it.Entry) && !isOutranked
		if !p.ready[it] || !isState || it.probe.Complete && it.isDir() || p.isFollowed(it) {
			continue
		}
		if before := p.predecessor(it); before != nil && !p.hasFileOfEachRank(before, nil) {
			continue
		}
		// An entry that is overwritten never gets a successor, so it must be accepted eventually.
		hasWaited := it.Series == it.Path && p.hasLived(it, shrunkSettleDelay)
		if !hasWaited && !p.hasFileOfEachRank(&it.Entry, p.items) {
			p.ready[it] = false
			p.held[it] = true
		}
	}
}

// hasFileOfEachRank reports whether the save of an entry has as many files with like names as the directory
// has ranks. It searches the changed entries and the stored ones. An entry without a step may be
// overwritten, so its stored version counts only if changed is nil.
func (p *treePlanner) hasFileOfEachRank(of *savetree.Entry, changed []*treeItem) bool {
	counts := map[string]int{}
	seen := map[string]bool{}
	most := 0
	count := func(e *savetree.Entry) {
		isSameSave := e.Step == of.Step || eventOf(e).isWith(eventOf(of))
		if e.Kind == savetree.Log || !isSameSave {
			return
		}
		for _, f := range e.Files {
			if f.Mode.IsRegular() && !seen[f.Path] && !pieceNumberRE().MatchString(f.Path) {
				seen[f.Path] = true
				pattern := withoutNumbers(rankWordRE().ReplaceAllString(f.Path, ""))
				counts[pattern]++
				most = max(most, counts[pattern])
			}
		}
	}
	for _, it := range changed {
		if !it.isTemporary() && it.changed.Files > 0 {
			count(&it.Entry)
		}
	}
	if changed == nil || of.Step != savetree.NoStep {
		for i := range p.Index.Entries {
			count(&p.Index.Entries[i])
		}
	}
	return most > p.obs.CoveredRanks
}
