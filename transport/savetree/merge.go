package savetree

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/transport/chunk"
)

// sameSaveWindow is how close two ranks' writes to a path without a step must be to count as one save.
const sameSaveWindow = 10 * time.Second

// MaxRemovals is the number of removals that an index lists, besides those of inherited files.
const MaxRemovals = 1024

// version is one part's version of a path.
type version struct {
	File
	entry *Entry
	rank  int32
}

// Merge returns the directory that a rank sees after a restore. The last change to a path wins. If
// several ranks wrote a path in the same save, the rank gets its own version, or else that of the
// lowest rank. parts must be sorted by rank. Name, Rank and Primary are those of parts[main].
func Merge(parts []*Index, main int, rank int32) *Index {
	merged := &Index{Name: parts[main].Name, Rank: parts[main].Rank, Primary: parts[main].Primary, Started: parts[main].Started}
	for _, p := range parts {
		merged.Started = min(merged.Started, p.Started)
		merged.Recorded = max(merged.Recorded, p.Recorded)
		merged.Forgotten = max(merged.Forgotten, p.Forgotten)
		merged.Rotating = append(merged.Rotating, p.Rotating...)
		merged.Parents = append(merged.Parents, p.Parents...)
	}
	slices.Sort(merged.Rotating)
	merged.Rotating = slices.Compact(merged.Rotating)
	winners := map[string]version{}
	for name, versions := range collectVersions(parts) {
		winners[name] = chooseVersion(versions, rank)
	}
	applyModeChanges(parts, winners)
	merged.Entries = groupByEntry(winners)
	merged.Parents = merged.SelectParents(merged.Parents)
	merged.Removed = mergeRemovals(parts, winners)
	finished := listFinished(parts)
	for i := range parts[main].Entries {
		if e := &parts[main].Entries[i]; e.Path == merged.Primary {
			merged.Primary = cmp.Or(finished.ownerOf(e), e).Path
			break
		}
	}
	return merged
}

// collectVersions returns the versions of each path that no rank has removed, sorted by rank.
func collectVersions(parts []*Index) map[string][]version {
	finished := listFinished(parts)
	leader := parts[leadingPart(parts)]
	removedBefore := map[string]int64{}
	for _, p := range parts {
		for _, r := range p.Removed {
			if !r.Inherited && (!r.Dropped || p.Leads || p == leader) {
				removedBefore[r.Path] = max(removedBefore[r.Path], r.Before)
			}
		}
	}
	versions := map[string][]version{}
	for i, p := range parts {
		for k := range p.Entries {
			e := &p.Entries[k]
			owner := finished.ownerOf(e)
			if owner == nil || finished.isDropped(e) {
				continue
			}
			for _, f := range e.Files {
				f.Part = i
				f.Stored = StoredPath(f.Path)
				f.Path = owner.Path + strings.TrimPrefix(f.Path, e.Path)
				if !isRemoved(f, removedBefore) {
					versions[f.Path] = append(versions[f.Path], version{f, owner, p.Rank})
				}
			}
		}
	}
	return versions
}

func isRemoved(f File, removedBefore map[string]int64) bool {
	for name := f.Path; name != "."; name = path.Dir(name) {
		if before, found := removedBefore[name]; found && (f.Inherited || f.Changed <= before) {
			return true
		}
	}
	return false
}

// finishedSaves indexes the saves for which some rank has evidence of its own.
type finishedSaves struct {
	byPath map[string]*Entry
	byStep map[int64][]*Entry
	series map[string]bool

	leader  int32
	dropped map[int64]bool  // the steps that the leading rank's retention rule omits
	lacking map[saveID]bool // the saves of which another rank has dropped its share
}

// saveID tells a restored save from a new save with the same step.
type saveID struct {
	step       int64
	isRestored bool
}

// isDropped reports whether an entry belongs to a save of which another rank has dropped its
// share. A save is kept whole or not at all.
func (s finishedSaves) isDropped(e *Entry) bool {
	if e.Kind != Save || e.Series == e.Path || e.Renamed {
		return false
	}
	return s.lacking[saveID{e.Step, e.Inherited}] || s.dropped[e.Step] && e.Rank != s.leader
}

// leadingPart returns the position of the part whose retention rule applies. The lowest rank takes the lead
// with its first save, so that part may have been stored while another rank was leading.
func leadingPart(parts []*Index) int {
	return max(slices.IndexFunc(parts, func(p *Index) bool { return p.Leads }), 0)
}

func listFinished(parts []*Index) finishedSaves {
	s := finishedSaves{byPath: map[string]*Entry{}, byStep: map[int64][]*Entry{}, series: map[string]bool{}, dropped: map[int64]bool{}, lacking: map[saveID]bool{}}
	at := leadingPart(parts)
	s.leader = parts[at].Rank
	for _, r := range parts[at].Removed {
		s.dropped[r.Step] = s.dropped[r.Step] || r.Dropped && !r.Inherited
	}
	for _, p := range parts {
		for _, r := range p.Removed {
			if p != parts[at] && r.Dropped && r.IsShare && !r.Inherited {
				s.lacking[saveID{r.Step, r.IsRestored}] = true
			}
		}
	}
	for _, e := range parts[at].Entries {
		s.dropped[e.Step] = s.dropped[e.Step] && (e.Kind != Save || e.Rank != s.leader)
		if e.Path == parts[at].Primary {
			delete(s.lacking, saveID{e.Step, e.Inherited})
		}
	}
	for _, p := range parts {
		for i := range p.Entries {
			e := &p.Entries[i]
			if e.Kind != Save || e.Shard {
				continue
			}
			if other := s.byPath[e.Path]; other == nil || other.Inherited && !e.Inherited {
				s.byPath[e.Path] = e
				s.byStep[e.Step] = append(s.byStep[e.Step], e)
			}
			s.series[e.Series] = true
		}
	}
	return s
}

// ownerOf returns the entry whose directory gets the files of e. The result is nil for a shard of a
// save that the finishing rank has deleted, or has not finished.
func (s finishedSaves) ownerOf(e *Entry) *Entry {
	if !e.Shard {
		return e
	}
	if owner := s.byPath[e.Path]; owner != nil {
		return owner
	}
	for _, final := range s.byStep[e.Step] {
		if IsTemporaryNameOf(e.Path, final.Path) { // the finishing rank renamed the directory on its own node
			return final
		}
	}
	if slices.ContainsFunc(s.byStep[e.Step], func(other *Entry) bool { return other.Series == e.Series }) {
		return e
	}
	for series := range s.series { // unordered: tests for any match
		if series == e.Series || IsTemporaryNameOf(e.Series, series) {
			return nil
		}
	}
	return e
}

// IsTemporaryNameOf reports whether name is a temporary form of the path final, as tmp-step-1 is of step-1.
func IsTemporaryNameOf(name, final string) bool {
	base := path.Base(name)
	return IsTemporaryName(base) && path.Dir(name) == path.Dir(final) && strings.Contains(base, path.Base(final))
}

// chooseVersion returns the version of a path that rank gets.
func chooseVersion(versions []version, rank int32) version {
	sameSave := keepLastSave(versions)
	own := slices.IndexFunc(sameSave, func(v version) bool { return v.rank == rank })
	return sameSave[max(own, 0)]
}

// keepLastSave removes the versions that a later save has replaced.
func keepLastSave(versions []version) []version {
	last := versions[0]
	for _, v := range versions {
		if !v.Inherited && (last.Inherited || v.Changed > last.Changed) {
			last = v
		}
	}
	return slices.DeleteFunc(versions, func(v version) bool {
		switch {
		case v.Inherited || last.Inherited:
			return v.Inherited != last.Inherited
		case v.entry.Step != NoStep && last.entry.Step != NoStep:
			return v.entry.Step != last.entry.Step
		}
		return last.Changed-v.Changed > int64(sameSaveWindow)
	})
}

// ListOwnVersions returns the files for which Merge gives rank its own version, while another rank gets
// a different version. Several parts can have copies of one restored file, so the function compares
// restored files in manifests, which has an element for each part.
func ListOwnVersions(parts []*Index, manifests []*chunk.Manifest, rank int32) (names []string) {
	for name, versions := range collectVersions(parts) {
		sameSave := keepLastSave(versions)
		at := slices.IndexFunc(sameSave, func(v version) bool { return v.rank == rank })
		if at < 0 || sameSave[at].Mode.IsDir() {
			continue
		}
		differs := func(v version) bool {
			return v.rank != rank && !(v.Inherited && hasSameData(manifests, v.File, sameSave[at].File))
		}
		if slices.ContainsFunc(sameSave, differs) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func hasSameData(manifests []*chunk.Manifest, a, b File) bool {
	if !a.Mode.IsRegular() || !b.Mode.IsRegular() {
		return a.Mode.Type() == b.Mode.Type() && a.Link == b.Link
	}
	i, hasA := manifests[a.Part].FindFile(a.Stored)
	k, hasB := manifests[b.Part].FindFile(b.Stored)
	return hasA && hasB && manifests[a.Part].HasSameFile(i, manifests[b.Part], k)
}

// applyModeChanges gives each restored file the permissions that a rank has set last.
func applyModeChanges(parts []*Index, winners map[string]version) {
	changed := map[string]int64{}
	for _, p := range parts {
		for _, change := range p.Modes {
			v, found := winners[change.Path]
			if found && v.Inherited && v.Mode.IsRegular() && change.Changed >= changed[change.Path] {
				v.Mode = change.Mode.Perm()
				winners[change.Path] = v
				changed[change.Path] = change.Changed
			}
		}
	}
}

// groupByEntry returns the entries of the winning versions, sorted by path. It deletes the winners
// that are below a file or a link, so that no restore writes through a link.
func groupByEntry(winners map[string]version) (entries []Entry) {
	position := map[string]int{}
	for _, name := range slices.Sorted(maps.Keys(winners)) {
		v := winners[name]
		if isBelowFile(name, winners) {
			delete(winners, name)
			continue
		}
		at, known := position[v.entry.Path]
		if !known {
			at = len(entries)
			position[v.entry.Path] = at
			entries = append(entries, Entry{Inherited: true})
		}
		if e := &entries[at]; !known || e.Inherited && !v.entry.Inherited {
			files := e.Files
			*e = *v.entry
			e.Files = files
		}
		entries[at].Files = append(entries[at].Files, v.File)
	}
	slices.SortFunc(entries, func(a, b Entry) int { return strings.Compare(a.Path, b.Path) })
	return entries
}

func isBelowFile(name string, winners map[string]version) bool {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if v, found := winners[dir]; found && !v.Mode.IsDir() {
			return true
		}
	}
	return false
}

// mergeRemovals returns the removals of the paths that have no winner, oldest first.
func mergeRemovals(parts []*Index, winners map[string]version) []Removal {
	byPath, finished := map[string]Removal{}, listFinished(parts)
	for _, p := range parts {
		for i := range p.Entries {
			if e := &p.Entries[i]; finished.isDropped(e) {
				byPath[e.Path] = Removal{Path: e.Path, Before: p.Recorded, Dropped: true, Step: e.Step}
			}
		}
		for _, r := range p.Removed {
			if other, known := byPath[r.Path]; !known || other.Dropped {
				byPath[r.Path] = r
			}
		}
	}
	maps.DeleteFunc(byPath, func(name string, _ Removal) bool {
		_, exists := winners[name]
		return exists
	})
	return slices.SortedFunc(maps.Values(byPath), func(a, b Removal) int {
		return cmp.Or(cmp.Compare(a.Before, b.Before), strings.Compare(a.Path, b.Path))
	})
}

// HaveOwnVersions reports whether the primary entry of parts[main] cannot stand for all ranks: another
// rank saved its own version of a file in the entry, or saved the same step under another name.
func HaveOwnVersions(parts []*Index, main int) bool {
	top := parts[main].Primary
	var step int64 = NoStep
	for name, versions := range collectVersions(parts) {
		if IsWithin(name, top) {
			first := chooseVersion(slices.Clone(versions), parts[main].Rank)
			step = first.entry.Step
			differs := func(v version) bool {
				isWritten := !v.Inherited || v.entry.WrittenFiles > 0
				if !isWritten || !v.Mode.IsRegular() || path.Base(name) == DoneMarker {
					return false
				}
				return chooseVersion(slices.Clone(versions), v.rank).Part != first.Part
			}
			if slices.ContainsFunc(versions, differs) {
				return true
			}
		}
	}
	return step != NoStep && slices.ContainsFunc(parts, func(p *Index) bool {
		return p.Primary != top && slices.ContainsFunc(p.Entries, func(e Entry) bool {
			return e.Path == p.Primary && e.Kind == Save && e.Step == step && !IsTemporaryName(path.Base(e.Path))
		})
	})
}

// IsTemporaryName reports whether name looks like that of a temporary or unfinished file.
func IsTemporaryName(name string) bool {
	return strings.HasPrefix(name, ".") || HasTemporaryWord(name)
}

// HasTemporaryWord is like IsTemporaryName, but does not count a leading dot.
func HasTemporaryWord(name string) bool {
	lower := strings.ToLower(name)
	if strings.HasPrefix(lower, "tmp") || strings.HasSuffix(lower, "~") {
		return true
	}
	parts := strings.FieldsFunc(lower, func(r rune) bool { return r == '.' || r == '-' || r == '_' })
	for i, part := range parts {
		switch part {
		case "tmp", "temp", "partial", "incomplete", "inprogress":
			return true
		case "part", "lock", "swp":
			return i == len(parts)-1
		}
	}
	return false
}
