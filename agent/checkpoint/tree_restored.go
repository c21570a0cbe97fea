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

// listRestoredSeries returns TreeTracker.RestoredSeries. written has the entries that the rank wrote, oldest
// first.
func listRestoredSeries(written []savetree.Entry) (series []restoredSeries) {
	entries := slices.DeleteFunc(slices.Clone(written), func(e savetree.Entry) bool {
		e.Inherited = false
		return !bindsRanks(&e)
	})
	slices.Reverse(entries)
	slices.SortStableFunc(entries, func(a, b savetree.Entry) int { return cmp.Compare(a.Level, b.Level) })
	for _, e := range entries {
		s := restoredSeries{Hash: SeriesHash(e.Path), IsNumbered: e.Step != savetree.NoStep}
		// A file that was written once, such as the arguments of the run, is no part of the saves.
		isRegular := s.IsNumbered || e.Rewritten || eventOf(&e).isWith(eventOf(&entries[0]))
		if isRegular && len(series) < maxReportedSaves && !slices.Contains(series, s) {
			series = append(series, s)
		}
	}
	return series
}

// restoredSeries is a series in which the rank saved before the restart.
type restoredSeries struct {
	Hash       uint64
	IsNumbered bool
}

// listRestoredSaves returns the restored saves whose series have none of the given new saves. After the next
// numbered save, the entries without a step no longer count, because a script may write those only once.
func (t *TreeTracker) listRestoredSaves(saves []TreeSave) (restored []TreeSave) {
	isContinued := func(s restoredSeries) bool {
		return slices.ContainsFunc(saves, func(save TreeSave) bool { return save.Series == s.Hash })
	}
	hasNextStep := slices.ContainsFunc(t.RestoredSeries, func(s restoredSeries) bool { return s.IsNumbered && isContinued(s) })
	for _, s := range t.RestoredSeries {
		if !isContinued(s) && (s.IsNumbered || !hasNextStep) && len(saves)+len(restored) < maxReportedSaves {
			restored = append(restored, TreeSave{Series: s.Hash, Step: savetree.NoStep, Restored: true})
		}
	}
	return restored
}

// describeRestoredSave sets the level of a plan, and adds the restored saves that have no successor.
func (t *TreeTracker) describeRestoredSave(plan *TreePlan) {
	plan.Level = plan.Primary.Level
	if !t.InGang {
		return
	}
	plan.RestoredEntry = plan.Primary.Inherited
	if plan.RestoredEntry && !t.wasLeading() {
		plan.Level = levelOfFollower
	}
	restored := t.listRestoredSaves(plan.Saves)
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
	case t.RestoredFiles == 0:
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

// dateRestoredSaves keeps a part that has dropped restored saves out of the earlier recovery points, which
// still need those saves.
func (t *TreeTracker) dateRestoredSaves(plan *TreePlan, obs *Observation) {
	plan.droppedFor = t.DroppedFor
	if leader := obs.Leader; leader != nil && !leader.RestoredEntry && len(plan.dropped) > 0 {
		plan.droppedFor = leader.Saved
	}
	if plan.droppedFor.IsZero() {
		return
	}
	plan.RestoredEntry = plan.RestoredEntry && len(t.RestoredSeries) > 0
	for i := range plan.Saves {
		if plan.Saves[i].Restored {
			plan.Saves[i].Saved = plan.droppedFor
		}
	}
}

// takesLeadBack reports whether the rank's part must lead although it has no new save. Another rank leads
// with the restored save, and that rank's steps would disappear at this rank's next save.
func (t *TreeTracker) takesLeadBack(obs *Observation) bool {
	return t.wasLeading() && obs.Leader != nil && obs.Leader.RestoredEntry
}

// wasLeading reports whether the rank is expected to lead once all ranks have saved.
func (t *TreeTracker) wasLeading() bool {
	return t.Rank == 0 && (!t.KnowsWriters || len(t.RestoredSeries) > 0)
}

// markAsRestoredPart sets the role of a plan without a new save. Such a part normally must not lead.
func (t *TreeTracker) markAsRestoredPart(plan *TreePlan, obs *Observation) {
	plan.Primary.Shard = !t.takesLeadBack(obs)
	if !plan.Primary.Shard {
		plan.Index.Leads = true
		plan.Saved = obs.Now // the servers match the ranks without a shard by time
	}
}
