package checkpoint

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/transport/savetree"
)

// This file applies the selected changes to the stored tree, and describes the result to the servers.

// maxReportedSaves limits the series by which the servers match the ranks' parts.
const maxReportedSaves = 8

// TreeSave identifies one save of a rank. See pb.TreeSave.
type TreeSave struct {
	Series       uint64
	Step         int64
	Began, Saved time.Time
	Gap          time.Duration
	Restored     bool
}

func (p *treePlanner) buildTree() *TreePlan {
	x := p.Index
	x.Recorded = p.obs.Now.UnixNano()
	x.Leads = p.Rank == 0 && p.obs.Leader == nil || p.obs.Leads
	x.Removed = slices.Clone(x.Removed)
	plan := &TreePlan{Index: &x, dropped: map[string]DroppedEntry{}}
	for _, it := range p.items {
		if p.ready[it] {
			it.hardLink = p.InMemory && it.Kind == savetree.Save && (it.renamed || it.Series != it.Path && !it.Rewritten)
			plan.accepted = append(plan.accepted, it)
			if changed := time.Unix(0, it.lastChange()); it.Kind != savetree.Log && changed.After(plan.Saved) {
				plan.Saved = changed
			}
		}
	}
	p.joinCompanions(plan.accepted)
	x.Entries = p.keptEntries(plan)
	for _, it := range plan.accepted {
		x.Entries = append(x.Entries, it.Entry)
	}
	slices.SortFunc(x.Entries, comparePaths)
	primary := p.choosePrimary(plan)
	if primary == nil {
		return nil
	}
	plan.Primary = *primary
	x.Primary = primary.Path
	if dir := path.Dir(primary.Path); primary.Step == savetree.NoStep && !primary.Announced && isSaveDirName(dir) {
		x.Primary = dir
	}
	p.applyRetention(plan)
	trimRemovals(&x)
	x.Parents = x.SelectParents(slices.Concat(p.dirs, x.Parents))
	p.describeSaves(plan)
	p.describeRestoredSave(plan)
	p.dateRestoredSaves(plan, p.obs)
	if p.onlyEditsRestoredTree(plan) {
		p.markAsRestoredPart(plan, p.obs)
	}
	return plan
}

// keptEntries returns the stored entries that the plan neither replaces nor removes.
func (p *treePlanner) keptEntries(plan *TreePlan) (kept []savetree.Entry) {
	replaced, parents := map[string]bool{}, map[string]bool{}
	for _, it := range plan.accepted {
		replaced[it.Path] = true
		for dir := path.Dir(it.Path); dir != "."; dir = path.Dir(dir) {
			parents[dir] = true
		}
	}
	isReplaced := func(name string) bool {
		for ; name != "."; name = path.Dir(name) {
			if replaced[name] {
				return true
			}
		}
		return false
	}
	for _, e := range p.Index.Entries {
		switch {
		case isReplaced(e.Path), parents[e.Path] && !e.Files[0].Mode.IsDir():
			for _, f := range e.Files {
				if !p.present[f.Path] {
					plan.remove(p.removalOf(&e, f))
				}
			}
		case !p.present[e.Path] && p.mayRemove(&e):
			plan.remove(p.removalOf(&e, e.Files[0]))
			p.dateDeletion(plan, &e)
		case parents[e.Path]: // the directory has become a container
			e.Files = slices.DeleteFunc(slices.Clone(e.Files), func(f savetree.File) bool { return isReplaced(f.Path) })
			if slices.ContainsFunc(e.Files, func(f savetree.File) bool { return !f.Mode.IsDir() }) {
				kept = append(kept, e)
			}
		default:
			kept = append(kept, e)
		}
	}
	plan.Index.Removed = slices.DeleteFunc(plan.Index.Removed, func(r savetree.Removal) bool { return p.present[r.Path] && isReplaced(r.Path) })
	return kept
}

// removalOf returns the record that the task has deleted the file f of an entry.
func (p *treePlanner) removalOf(e *savetree.Entry, f savetree.File) savetree.Removal {
	isRewritten := slices.ContainsFunc(p.items, func(it *treeItem) bool { return it.Path == e.Path && it.changed.Files > 0 })
	if e.Series != e.Path && !isRewritten { // no rank writes this path again
		return savetree.Removal{Path: f.Path, Before: p.obs.Now.UnixNano()}
	}
	return savetree.Removal{Path: f.Path, Before: f.Changed}
}

func (plan *TreePlan) remove(r savetree.Removal) {
	plan.Index.Removed = append(plan.Index.Removed, r)
}

// mayRemove is false for a deleted entry that the task may have deleted for a save that is omitted.
func (p *treePlanner) mayRemove(e *savetree.Entry) bool {
	if e.Kind == savetree.Log {
		return true
	}
	missing := p.pendingFor(e.Path).missing
	if !p.mayRecordDeletion(e, missing) && !p.hasSuccessor(e) {
		return false
	}
	return p.blocker == nil || missing < p.blocker.Began-int64(burstGap) || missing <= p.newestSaveTime()
}

// trimRemovals forgets the oldest removals. The removals of inherited files stay, because the other
// ranks still list those files.
func trimRemovals(x *savetree.Index) {
	firstOwn := slices.IndexFunc(x.Removed, func(r savetree.Removal) bool { return !r.Inherited })
	if firstOwn < 0 {
		firstOwn = len(x.Removed)
	}
	forget := func(from, n int) {
		for _, r := range x.Removed[from : from+n] {
			x.Forgotten = max(x.Forgotten, r.Before)
		}
		x.Removed = slices.Delete(x.Removed, from, from+n)
	}
	// The first removals of an attempt are those of its inherited files.
	if excess := len(x.Removed) - firstOwn - 2*savetree.MaxRemovals; excess > 0 {
		forget(firstOwn+savetree.MaxRemovals, excess)
	}
	if excess := firstOwn - savetree.MaxRemovals; excess > 0 {
		forget(0, excess)
	}
}

// choosePrimary returns the entry that LLMOS_RESUME names: the latest of the most preferred kind. The
// job's own saves come before those of the job that it resumed from.
func (p *treePlanner) choosePrimary(plan *TreePlan) *savetree.Entry {
	var candidates []*savetree.Entry
	for i := range plan.Index.Entries {
		e := &plan.Index.Entries[i]
		isSideFile := e.Kind == savetree.Side && e.Files[0].Mode.IsRegular()
		if isScratch(e) { // the part only adds files to the leading rank's save
			isSideFile = e.Kind == savetree.Side && p.obs.Leader != nil && !p.PerRank
		}
		isState := e.Kind == savetree.Save || isSideFile && !p.isPointerIn(plan, e)
		if isState && !strings.HasSuffix(e.Path, ".metadata") {
			candidates = append(candidates, e)
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	comparePreference := func(a, b *savetree.Entry) int {
		isOwn := func(e *savetree.Entry) bool { return !e.OtherJob && e.Level <= LevelLatest }
		return cmp.Or(compareBool(p.isOwnShard(a), p.isOwnShard(b)), compareBool(isOwn(a), isOwn(b)),
			cmp.Compare(b.Level, a.Level))
	}
	latest := slices.MaxFunc(candidates, func(a, b *savetree.Entry) int { return cmp.Or(comparePreference(a, b), compareWritten(*a, *b)) })
	candidates = slices.DeleteFunc(candidates, func(e *savetree.Entry) bool {
		return comparePreference(e, latest) != 0 || e.Inherited != latest.Inherited || !eventOf(e).isWith(eventOf(latest))
	})
	return slices.MaxFunc(candidates, func(a, b *savetree.Entry) int {
		return cmp.Or(compareBool(a.Announced, b.Announced), compareBool(auxiliaryRE().MatchString(b.Path), auxiliaryRE().MatchString(a.Path)), compareWritten(*a, *b))
	})
}

// isScratch reports whether an entry has a hidden or temporary name, and is more than an empty directory.
func isScratch(e *savetree.Entry) bool {
	isEmptyDir := len(e.Files) == 1 && e.Files[0].Mode.IsDir()
	return !isEmptyDir && (isHidden(e.Path) || savetree.HasTemporaryWord(path.Base(e.Path)))
}

// textOf returns the pointer text of a side file of the planned tree.
func (p *treePlanner) textOf(plan *TreePlan, e *savetree.Entry) []byte {
	for _, it := range plan.accepted {
		if it.Path == e.Path {
			return pointerText(it.nodes[0], it.text)
		}
	}
	return p.Files[e.Path].Text
}

func (p *treePlanner) isPointerIn(plan *TreePlan, e *savetree.Entry) bool {
	text := p.textOf(plan, e)
	return len(text) > 0 && slices.ContainsFunc(plan.Index.Entries, func(other savetree.Entry) bool {
		return other.Kind == savetree.Save && namesEntry(text, &other)
	})
}

// bindsRanks reports whether the ranks that write an entry's series must all have written the same save.
func bindsRanks(e *savetree.Entry) bool {
	return !e.Inherited && e.Level <= LevelLatest && e.Kind == savetree.Save && !isBestName(e.Path)
}

// describeSaves lists the latest save of each series, with the primary entry first.
func (p *treePlanner) describeSaves(plan *TreePlan) {
	var entries []savetree.Entry
	for _, e := range plan.Index.Entries {
		if bindsRanks(&e) {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b savetree.Entry) int { return compareWritten(b, a) })
	if primary := plan.Primary; !primary.Inherited && (primary.Kind == savetree.Save || p.PerRank) {
		entries = slices.Insert(entries, 0, primary)
	}
	for _, e := range entries {
		save := p.describeSave(&e)
		if len(plan.Saves) < maxReportedSaves && !slices.ContainsFunc(plan.Saves, func(s TreeSave) bool { return s.Series == save.Series }) {
			plan.Saves = append(plan.Saves, save)
		}
	}
	plan.First = !p.KnowsWriters && len(p.earlierEvents(&plan.Primary)) == 0
	// The servers accept a new series from ranks with their own directories once each rank has saved.
	if p.obs.CoveredRanks > 0 && p.hasEarlierSave(&plan.Primary) {
		plan.First = false
	}
	for _, it := range plan.accepted {
		if it.Path == plan.Primary.Path {
			plan.Explicit = it.isExplicit()
			return
		}
	}
	plan.Explicit = p.Explicit
}

// hasEarlierSave reports whether the task has stored a save with another step than that of e.
func (t *TreeTracker) hasEarlierSave(e *savetree.Entry) bool {
	return slices.ContainsFunc(t.Index.Entries, func(other savetree.Entry) bool {
		return bindsRanks(&other) && other.Step != savetree.NoStep && !eventOf(&other).isWith(eventOf(e))
	})
}

func (p *treePlanner) describeSave(e *savetree.Entry) TreeSave {
	save := TreeSave{Series: SeriesHash(e.Path), Step: e.Step, Began: time.Unix(0, e.Began), Saved: time.Unix(0, e.Written)}
	if e.Rewritten && !e.Announced && e.Series != e.Path { // the number in the name does not identify the save
		save.Step = savetree.NoStep
	}
	earlier := p.earlierEvents(e)
	if e.Rewritten && len(earlier) == 0 {
		earlier = p.History[e.Series]
	}
	if len(earlier) > 0 {
		save.Gap = max(time.Duration(e.Began-earlier[len(earlier)-1].Written), time.Millisecond)
	}
	return save
}

// findWriting returns a save that the servers must wait for and do not know of: this rank's first of a
// series, or a stored shard to which the rank is adding files.
func (p *treePlanner) findWriting() *WritingSave {
	if !p.InGang || p.obs.OnlyAnnounced {
		return nil
	}
	for _, it := range p.items {
		if !bindsRanks(&it.Entry) || it.changed.Files == 0 || p.ready[it] && it.changed.Bytes < slowCopyBytes {
			continue
		}
		if it.isTemporary() && (!it.isDir() || it.Step == savetree.NoStep) {
			continue
		}
		save := p.describeSave(&it.Entry)
		if !p.Reported[save.Series] || it.extends() && it.stored.Shard && !p.pendingFor(it.Path).writing {
			return &WritingSave{it.Entry, save}
		}
	}
	return nil
}

// UnreportedSave returns the save of a plan that could not be stored, if the servers do not know that this
// rank writes such saves. Otherwise it returns nil.
func (t *TreeTracker) UnreportedSave(plan *TreePlan) *WritingSave {
	if !t.InGang || !bindsRanks(&plan.Primary) {
		return nil
	}
	at := slices.IndexFunc(plan.Saves, func(save TreeSave) bool { return !save.Restored })
	if at < 0 || t.Reported[plan.Saves[at].Series] {
		return nil
	}
	return &WritingSave{plan.Primary, plan.Saves[at]}
}

// CommitWriting records that a WritingSave was reported as a part.
func (t *TreeTracker) CommitWriting(w *WritingSave) {
	t.Revision++
	t.Reported[w.Save.Series] = true
	t.pendingFor(w.Entry.Path).writing = true
}

// KeptSteps returns the steps of up to limit saves in the tree, preferring the latest.
func (plan *TreePlan) KeptSteps(limit int) (steps []int64) {
	entries := slices.SortedFunc(slices.Values(plan.Index.Entries), compareWritten)
	for _, e := range slices.Backward(entries) {
		if e.Kind == savetree.Save && e.Step != savetree.NoStep && len(steps) < limit && !slices.Contains(steps, e.Step) {
			steps = append(steps, e.Step)
		}
	}
	return steps
}
