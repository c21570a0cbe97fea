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

// isKeptPartDue reports whether a keeper must store a part although it has not saved. Another rank has
// saved, or could still save after this task has ended. If this rank must save, that save is unusable in
// any case.
func (p *treePlanner) isKeptPartDue() bool {
	hasEnded := p.obs.Task != TaskRunning
	mustSave := p.PerRank && !p.IsAuxiliary
	return p.OwesPart && !mustSave && (p.obs.Leader != nil || hasEnded)
}

// PlanKeptPart returns a tree that has only restored files, or nil if the rank owes no part.
func (t *TreeTracker) PlanKeptPart(now time.Time) *TreePlan {
	if !t.OwesPart {
		return nil
	}
	x := t.Index
	x.Recorded = now.UnixNano()
	x.Removed = slices.Clone(x.Removed)
	plan := &TreePlan{Index: &x, Primary: savetree.Entry{Path: x.Name, Step: savetree.NoStep, Inherited: true}}
	if primary := t.storedEntry(x.Primary); primary != nil {
		plan.Primary = *primary
	}
	if x.Primary == "" {
		x.Primary = x.Name
	}
	plan.Primary.Shard = true // the part must not lead
	return plan
}

// FilesToFetch returns the on-demand files that AddTree needs for a plan and that the node lacks, as sorted
// manifest paths by part.
func (t *TreeTracker) FilesToFetch(c TreeCopier, p *TreePlan) map[Digest][]string {
	bases := openParts{open: c.Open, parts: map[Digest]*chunk.Content{}}
	defer bases.close()
	accepted := p.acceptedByPath()
	missing := map[Digest][]string{}
	for k := range p.Index.Entries {
		e := &p.Index.Entries[k]
		for i, f := range e.Files {
			tracked := t.Files[f.Path]
			if !tracked.OnDemand || tracked.Elsewhere || t.isRewritten(e, i, accepted[e.Path]) {
				continue
			}
			if base, _ := bases.find(f, tracked); base == nil {
				missing[tracked.Origin.Part] = append(missing[tracked.Origin.Part], tracked.Origin.Path)
			}
		}
	}
	for _, names := range missing {
		slices.Sort(names)
	}
	return missing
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
