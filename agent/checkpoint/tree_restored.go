package checkpoint

import (
	"cmp"
	"slices"

	"llmos/transport/savetree"
)

// This file describes a task's restored saves to the servers. Until the gang saves again, the servers then
// match the ranks' parts as they did before the restart.

// levelOfFollower is the level of a part whose rank leads only while no other rank has saved.
const levelOfFollower = LevelOther + 1

// seriesOfLatestSave returns TreeTracker.RestoredSeries. written has the entries that the rank wrote, oldest
// first, and older the paths of the restored saves before the latest.
func seriesOfLatestSave(written []savetree.Entry, older []string) (series []string) {
	entries := slices.DeleteFunc(slices.Clone(written), func(e savetree.Entry) bool {
		e.Inherited = false
		return !bindsRanks(&e) || slices.Contains(older, e.Path)
	})
	slices.Reverse(entries)
	slices.SortStableFunc(entries, func(a, b savetree.Entry) int { return cmp.Compare(a.Level, b.Level) })
	for _, e := range entries {
		// A file that was written once, such as the arguments of the run, is no part of the saves.
		isRegular := e.Step != savetree.NoStep || e.Rewritten || eventOf(&e).isWith(eventOf(&entries[0]))
		if isRegular && len(series) < maxReportedSaves && !slices.Contains(series, e.Series) {
			series = append(series, e.Series)
		}
	}
	return series
}

// continuesRestoredSave reports whether a tree has a new save in the series from which the rank resumed.
func (t *TreeTracker) continuesRestoredSave(x *savetree.Index) bool {
	return len(t.RestoredSeries) > 0 && slices.ContainsFunc(x.Entries, func(e savetree.Entry) bool {
		return !e.Inherited && e.Series == t.RestoredSeries[0]
	})
}

// describeRestoredSave sets the level of a plan, and adds the restored saves that have no successor.
func (t *TreeTracker) describeRestoredSave(plan *TreePlan) {
	plan.Level = plan.Primary.Level
	if !t.ReportsRestored || !t.InGang {
		return
	}
	plan.RestoredEntry = plan.Primary.Inherited
	wasLeading := t.Rank == 0 && (!t.KnowsWriters || len(t.RestoredSeries) > 0)
	if plan.RestoredEntry && !wasLeading {
		plan.Level = levelOfFollower
	}
	if t.continuesRestoredSave(plan.Index) {
		return
	}
	var restored []TreeSave
	for _, series := range t.RestoredSeries {
		hash := SeriesHash(series)
		isListed := func(s TreeSave) bool { return s.Series == hash }
		if !slices.ContainsFunc(plan.Saves, isListed) && !slices.ContainsFunc(restored, isListed) {
			restored = append(restored, TreeSave{Series: hash, Step: savetree.NoStep, Restored: true})
		}
	}
	restored = restored[:min(len(restored), maxReportedSaves-len(plan.Saves))]
	if plan.RestoredEntry {
		plan.Saves = append(restored, plan.Saves...)
	} else {
		plan.Saves = append(plan.Saves, restored...)
	}
}

// isOwnShard reports whether a rank other than 0 prefers an entry as its primary entry, whatever the level.
// The servers match that entry with the save of the leading rank.
func (t *TreeTracker) isOwnShard(e *savetree.Entry) bool {
	switch {
	case t.Rank == 0:
		return false
	case !t.ReportsRestored || t.RestoredFiles == 0:
		return !e.Inherited
	case len(t.RestoredSeries) > 0:
		return !e.Inherited || e.WrittenFiles > 0
	case t.PerRank && t.KnowsWriters:
		return !e.Inherited
	}
	isState := e.Level <= LevelLatest || t.PerRank && !isBestName(e.Path)
	return !e.Inherited && isState && !t.KnowsWriters
}

// onlyEditsRestoredTree reports whether a plan has restored saves, and no save of the task itself.
func (p *treePlanner) onlyEditsRestoredTree(plan *TreePlan) bool {
	if p.newestSaveTime() > 0 || p.PerRank && !plan.Primary.Inherited {
		return false
	}
	return plan.Primary.Inherited || slices.ContainsFunc(plan.Index.Entries, func(e savetree.Entry) bool {
		return e.Kind == savetree.Save && e.Level <= LevelLatest && p.obs.Leader != nil
	})
}

// fileStamp identifies the data of a file across a rename, or a copy that keeps the time.
type fileStamp struct{ size, modified int64 }

// restoredOrigin returns the restored entry of which a new entry is a renamed or copied version, or nil.
func (t *TreeTracker) restoredOrigin(s *TreeScan, it *treeItem) (origin *savetree.Entry) {
	if it.stored != nil || it.Kind != savetree.Save || it.announcement != nil || t.RestoredFiles == 0 {
		return nil
	}
	if s.restored == nil {
		s.restored = t.indexRestoredFiles()
	}
	for _, f := range it.Files {
		if !f.Mode.IsRegular() {
			continue
		}
		if origin = s.restored[fileStamp{f.Size, f.Modified}]; origin == nil {
			return nil
		}
	}
	return origin
}

func (t *TreeTracker) indexRestoredFiles() map[fileStamp]*savetree.Entry {
	files := map[fileStamp]*savetree.Entry{}
	add := func(e *savetree.Entry) {
		for _, f := range e.Files {
			if e.Inherited && e.Kind == savetree.Save && f.Mode.IsRegular() {
				files[fileStamp{f.Size, f.Modified}] = e
			}
		}
	}
	for i := range t.Index.Entries {
		add(&t.Index.Entries[i])
	}
	for _, dropped := range t.Dropped {
		if dropped.Restored != nil {
			add(dropped.Restored)
		}
	}
	return files
}
