package checkpoint

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file divides the restored files among the ranks. Every rank has all files in its directory, but
// only one rank includes each file in its parts. See "Keepers" in DESIGN.md.

// Keepers assigns each restored file to a rank.
type Keepers struct {
	Ranks     []int32 // see Attempt.keeper_ranks
	WorldSize int32
	PartRanks []int32 // the rank that stored each merged part
}

func (k *Keepers) includes(rank int32) bool {
	if k == nil {
		return false
	}
	_, found := slices.BinarySearch(k.Ranks, rank)
	return found
}

// isElsewhere reports whether a rank other than the given one keeps a file of the merged tree. That rank
// has restored the same version of the file, because Merge prefers a rank's own version and then that of
// the lowest rank.
func (k *Keepers) isElsewhere(f savetree.File, rank int32) bool {
	if k == nil {
		return false
	}
	keeper := k.PartRanks[f.Part] % k.WorldSize
	return keeper != rank && k.includes(keeper)
}

// isKeptElsewhere reports whether another rank stores file i of an entry. it is nil if the plan keeps the
// stored version of the entry.
func (t *TreeTracker) isKeptElsewhere(e *savetree.Entry, i int, it *treeItem) bool {
	return t.Files[e.Files[i].Path].Elsewhere && !t.isRewritten(e, i, it)
}

// ownShare returns an entry without the files that other ranks keep. found is false if nothing is left.
func (t *TreeTracker) ownShare(e savetree.Entry, it *treeItem) (own savetree.Entry, found bool) {
	own = e
	own.Files = nil
	for i, f := range e.Files {
		isOwn := !t.isKeptElsewhere(&e, i, it)
		if isOwn || f.Mode.IsDir() {
			own.Files = append(own.Files, f)
		}
		found = found || isOwn
	}
	return own, found
}

// keepsShareOf reports whether a restored entry has files that only this rank stores.
func (t *TreeTracker) keepsShareOf(e *savetree.Entry) bool {
	return t.HasKeepers && slices.ContainsFunc(e.Files, func(f savetree.File) bool { return !f.Mode.IsDir() && !t.Files[f.Path].Elsewhere })
}

// hasOnlyRestoredFiles reports whether the task has stored nothing of its own.
func (t *TreeTracker) hasOnlyRestoredFiles() bool {
	return !slices.ContainsFunc(t.Index.Entries, func(e savetree.Entry) bool { return !e.Inherited })
}

// PlanRestoredPart returns a tree of only restored files if the gang's recovery points need one from this
// rank, and otherwise nil. It needs no scan, so a rank whose directory cannot be stored still contributes
// its restored files.
func (t *TreeTracker) PlanRestoredPart(c TreeCopier, obs *Observation) *TreePlan {
	var plan *TreePlan
	switch {
	case !t.hasOnlyRestoredFiles() && !t.OwesPart:
		return nil
	case t.mustStorePart(obs), t.Revision > 0 && t.HasKeepers && obs.Leader != nil:
		plan = t.planStoredTree(obs.Now)
	case t.owesPart(obs) && obs.Task != TaskRunning && t.storeHasOwnFiles(c):
		// Another rank can still save alone, and the part needs no space and no transfer.
		plan = t.planStoredTree(obs.Now)
	default:
		return nil
	}
	if t.HasKeepers {
		p := &treePlanner{TreeTracker: t, TreeScan: &TreeScan{dir: c.Dir, obs: obs}}
		p.dropSavesThatLeaderLacks(plan)
	}
	if !t.owesPart(obs) && len(plan.dropped) == 0 {
		return nil
	}
	t.markAsRestoredPart(plan, obs)
	t.dateRestoredSaves(plan, obs)
	return plan
}

// owesPart reports whether a save of another rank is unusable until this rank has stored a part.
func (t *TreeTracker) owesPart(obs *Observation) bool {
	wroteShard := t.InGang && len(t.RestoredSeries) > 0 && !obs.OnlyAnnounced
	return t.OwesPart || wroteShard && !t.HasStoredTree
}

// mustStorePart reports whether the rank owes a part that is worth fetching files for. After the task has
// ended, that depends on how likely another rank is to save without this rank.
func (t *TreeTracker) mustStorePart(obs *Observation) bool {
	switch {
	case !t.owesPart(obs):
		return false
	case obs.Leader != nil:
		return true
	case obs.Task == TaskRunning || !t.OwesPart:
		return false
	}
	return !t.WroteLatestSave || obs.Task == TaskSucceeded
}

// storeHasOwnFiles reports whether the node's stores have all files that the rank includes in its parts.
func (t *TreeTracker) storeHasOwnFiles(c TreeCopier) bool {
	bases := openParts{open: c.Open, parts: map[Digest]*chunk.Content{}}
	defer bases.close()
	for _, e := range t.Index.Entries {
		for _, f := range e.Files {
			if tracked := t.Files[f.Path]; f.Mode.IsRegular() && !tracked.Elsewhere {
				if base, _ := bases.find(f, tracked); base == nil {
					return false
				}
			}
		}
	}
	return true
}

// PlanOwedPart returns a tree of all restored files that the rank keeps, or nil if the rank owes no part.
func (t *TreeTracker) PlanOwedPart(now time.Time) *TreePlan {
	if !t.OwesPart {
		return nil
	}
	return t.planStoredTree(now)
}

// planStoredTree returns a plan without changes.
func (t *TreeTracker) planStoredTree(now time.Time) *TreePlan {
	x := t.Index
	x.Recorded = now.UnixNano()
	x.Removed = slices.Clone(x.Removed)
	plan := &TreePlan{Index: &x, Primary: savetree.Entry{Path: x.Name, Step: savetree.NoStep, Inherited: true}, dropped: map[string]DroppedEntry{}}
	if primary := t.storedEntry(x.Primary); primary != nil {
		plan.Primary = *primary
	}
	if x.Primary == "" {
		x.Primary = x.Name
	}
	t.describeRestoredSave(plan)
	plan.Primary.Shard = true // the part must not lead
	return plan
}

// dropSavesThatLeaderLacks omits the restored saves that the leading rank no longer keeps.
func (p *treePlanner) dropSavesThatLeaderLacks(plan *TreePlan) {
	leader, x := p.obs.Leader, plan.Index
	if leader == nil || len(leader.KeptSteps) == 0 {
		return
	}
	x.Entries = slices.DeleteFunc(slices.Clone(x.Entries), func(e savetree.Entry) bool {
		isNumbered := e.Kind == savetree.Save && e.Series != e.Path && e.Step != savetree.NoStep && !e.Renamed
		if !isNumbered || p.leaderHas(e.Step) || slices.Contains(x.Rotating, e.Series) && p.isInDir(&e) || !p.keepsShareOf(&e) {
			return false
		}
		p.drop(plan, e)
		return true
	})
	if len(plan.dropped) == 0 {
		return
	}
	plan.Saved = leader.Saved // earlier recovery points keep the earlier part
	if _, isDropped := plan.dropped[x.Primary]; isDropped {
		x.Primary = x.Name
	}
}

func (p *treePlanner) isInDir(e *savetree.Entry) bool { return currentID(p.dir, e.Path) != FileID{} }

// MissingFiles lists the restored files that AddTree needs for a plan, and that neither the store nor the
// directory has in the restored version.
type MissingFiles struct {
	ByPart map[Digest][]string // sorted manifest paths
	// IsState is true if the next attempt could resume from a save with one of the files.
	IsState bool
}

// FilesToFetch returns the files that the node must fetch before AddTree. leader may be nil.
func (t *TreeTracker) FilesToFetch(c TreeCopier, p *TreePlan, leader *LeaderTree) MissingFiles {
	bases := openParts{open: c.Open, parts: map[Digest]*chunk.Content{}}
	defer bases.close()
	accepted := p.acceptedByPath()
	missing := MissingFiles{ByPart: map[Digest][]string{}}
	hasNewerSave := !p.Primary.Inherited || leader != nil && len(leader.KeptSteps) > 0 && leader.KeptSteps[0] != p.Primary.Step
	for k := range p.Index.Entries {
		e := &p.Index.Entries[k]
		for i, f := range e.Files {
			tracked := t.Files[f.Path]
			if tracked.Origin.Path == "" || tracked.Elsewhere || t.isRewritten(e, i, accepted[e.Path]) {
				continue
			}
			if base, _ := bases.find(f, tracked); base != nil || tracked.isReadableIn(c.Dir, f.Path) {
				continue
			}
			missing.ByPart[tracked.Origin.Part] = append(missing.ByPart[tracked.Origin.Part], tracked.Origin.Path)
			if p.isNewPrimary(e) || !hasNewerSave && !slices.Contains(t.OlderSaves, e.Path) {
				missing.IsState = true
			}
		}
	}
	for _, names := range missing.ByPart {
		slices.Sort(names)
	}
	return missing
}

// isNewPrimary reports whether an entry belongs to the task's own save after which the plan is named.
func (p *TreePlan) isNewPrimary(e *savetree.Entry) bool {
	return savetree.IsWithin(e.Path, p.Index.Primary) && !p.Primary.Inherited
}

func (p *TreePlan) acceptedByPath() map[string]*treeItem {
	accepted := map[string]*treeItem{}
	for _, it := range p.accepted {
		accepted[it.Path] = it
	}
	return accepted
}

// TakeDeletedSaves returns the restored saves, other than the latest, that the task has deleted since the
// previous call.
func (t *TreeTracker) TakeDeletedSaves(dir TreeDir) (deleted []string) {
	t.OlderSaves = slices.DeleteFunc(t.OlderSaves, func(name string) bool {
		_, err := dir.Root.Lstat(dir.join(name))
		if errors.Is(err, fs.ErrNotExist) {
			deleted = append(deleted, name)
			return true
		}
		return false
	})
	return deleted
}

// localRoot keeps a scan from fetching on-demand files. Those files were complete when they were stored.
type localRoot struct {
	chunk.Root
	dir     TreeDir
	tracker *TreeTracker
}

var errOnDemand = errors.New("the file is not on this node")

func (r localRoot) OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	rel := strings.TrimPrefix(name, r.dir.Path+"/")
	if tracked := r.tracker.Files[rel]; tracked.OnDemand && tracked.matches(currentID(r.dir, rel)) {
		return nil, errOnDemand
	}
	return r.Root.OpenFile(name, flag, perm)
}
