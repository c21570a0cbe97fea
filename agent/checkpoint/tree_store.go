package checkpoint

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file copies a planned tree into a store.

// TreeCopier stores the trees of one task.
type TreeCopier struct {
	Dir      TreeDir
	OwnerUID int // see Source.Owner
	// Open opens a part that holds unchanged files, in any store of the node.
	Open func(Digest) (*chunk.Content, error)
	// Lost has the restored parts that the node has given up fetching.
	Lost map[Digest]bool
}

// ErrDamaged means that a restored file in the directory does not have the checkpoint's data. FilesToFetch
// now lists the file.
var ErrDamaged = fmt.Errorf("%w: a restored file differs from the checkpoint", ErrChanged)

// AddTree copies the changed files of a plan into s and links the others. The content is pinned once
// for the caller. The error may wrap ErrRejected, ErrChanged or ErrNoSpace.
func (t *TreeTracker) AddTree(ctx context.Context, s *Store, c TreeCopier, p *TreePlan) (*chunk.Manifest, error) {
	bases := openParts{open: c.Open, parts: map[Digest]*chunk.Content{}}
	defer bases.close()
	accepted := p.acceptedByPath()
	src := chunk.TreeSource{Root: c.Dir.Root, OwnerUID: c.OwnerUID, Verify: func() error { return t.verifyUnchanged(c.Dir, p) }}
	var entries, stored []savetree.Entry
	for _, e := range p.Index.Entries {
		it := accepted[e.Path]
		files, missing := t.listSources(c.Dir, &e, it, bases, s.InMemory)
		for _, name := range missing {
			origin := t.Files[name].Origin
			if isRestored := origin.Path != ""; isRestored && !c.Lost[origin.Part] || !isRestored && p.isNewPrimary(&e) {
				return nil, fmt.Errorf("%w: the node no longer has the stored version of %s", ErrChanged, e.Path)
			}
		}
		if len(missing) > 0 && !p.isNewPrimary(&e) { // the other ranks' files of the entry must not return without these
			p.remove(savetree.Removal{Path: e.Path, Before: e.Files[0].Changed})
			p.Lost = append(p.Lost, e)
			continue
		}
		for _, name := range missing { // for example, the shards of ranks that the job no longer has
			t.updateFile(name, func(f *trackedFile) { f.Elsewhere = true })
			p.LostFiles = append(p.LostFiles, name)
		}
		src.Files = append(src.Files, files...)
		entries = append(entries, e)
		if own, found := t.ownShare(e, it); found {
			stored = append(stored, own)
		}
	}
	p.Index.Entries = entries
	p.Stored = new(*p.Index)
	p.Stored.Entries = stored
	p.Stored.Modes = listModeChanges(entries)
	p.Stored.Parents = p.Stored.SelectParents(p.Index.Parents)
	t.markHardLinks(p)
	m, err := addWithIndex(ctx, s, src, p.Stored)
	if err == nil && t.markDamagedFiles(m, p) {
		s.Unpin(m.Digest())
		s.RemoveIfUnpinned(m.Digest())
		return nil, ErrDamaged
	}
	return m, err
}

// markHardLinks numbers the files that have several names in p.Stored. It compares whole IDs, because a
// new file can have the inode number of a stored version.
func (t *TreeTracker) markHardLinks(p *TreePlan) {
	scanned := map[string]FileID{}
	for _, it := range p.accepted {
		for _, n := range it.nodes {
			scanned[n.path] = n.id
		}
	}
	first := map[FileID]*savetree.File{}
	groups := 0
	for _, e := range p.Stored.Entries {
		for i := range e.Files {
			f := &e.Files[i]
			f.HardLink = 0
			id := cmp.Or(scanned[f.Path], t.Files[f.Path].ID)
			if !f.Mode.IsRegular() {
				continue
			}
			other := first[id]
			if other == nil {
				first[id] = f
				continue
			}
			if other.HardLink == 0 {
				groups++
				other.HardLink = groups
			}
			f.HardLink = other.HardLink
		}
	}
}

func listModeChanges(entries []savetree.Entry) (changes []savetree.ModeChange) {
	for _, e := range entries {
		for _, f := range e.Files {
			if f.Inherited && f.ModeChanged != 0 && f.Mode.IsRegular() {
				changes = append(changes, savetree.ModeChange{Path: f.Path, Mode: f.Mode, Changed: f.ModeChanged})
			}
		}
	}
	return changes
}

func (t *TreeTracker) updateFile(name string, update func(*trackedFile)) {
	f := t.Files[name]
	update(&f)
	t.Files[name] = f
}

// markDamagedFiles compares the restored files that m is the first part to store with their origins. A power
// failure can lose the data of a file and keep its size and time.
func (t *TreeTracker) markDamagedFiles(m *chunk.Manifest, p *TreePlan) (found bool) {
	accepted := p.acceptedByPath()
	for k := range p.Index.Entries {
		e := &p.Index.Entries[k]
		for i, f := range e.Files {
			tracked := t.Files[f.Path]
			isUnverified := tracked.Origin.Sum != [sha256.Size]byte{} && tracked.Content == Digest{} && !tracked.IsDamaged
			if !isUnverified || t.isRewritten(e, i, accepted[e.Path]) {
				continue
			}
			if file, isStored := m.FindFile(savetree.StoredPath(f.Path)); isStored && m.FileSum(file) != tracked.Origin.Sum {
				t.updateFile(f.Path, func(f *trackedFile) { f.IsDamaged = true })
				found = true
			}
		}
	}
	return found
}

// openParts opens each part once.
type openParts struct {
	open  func(Digest) (*chunk.Content, error)
	parts map[Digest]*chunk.Content // nil for a part that the node lacks
}

// withFile returns the part d if the node has the given file of it, and otherwise nil.
func (o openParts) withFile(d Digest, name string, size int64) *chunk.Content {
	part, tried := o.parts[d]
	if !tried && d != (Digest{}) {
		part, _ = o.open(d) // without the part, the file is read from the directory
		o.parts[d] = part
	}
	if part == nil || !part.HasFile(name, size) {
		return nil
	}
	return part
}

// find returns the part that has a tracked file, and the file's path there. The part may be nil.
func (o openParts) find(f savetree.File, tracked trackedFile) (*chunk.Content, string) {
	name := savetree.StoredPath(f.Path)
	if part := o.withFile(tracked.Content, name, f.Size); part != nil {
		return part, name
	}
	return o.withFile(tracked.Origin.Part, tracked.Origin.Path, f.Size), tracked.Origin.Path
}

func (o openParts) close() {
	for _, part := range o.parts {
		if part != nil {
			_ = part.Close()
		}
	}
}

// AddEmptyTree stores the part that reports a WritingSave. It succeeds even if the store is full.
func (t *TreeTracker) AddEmptyTree(ctx context.Context, s *Store) (*chunk.Manifest, error) {
	return addWithIndex(ctx, s, chunk.TreeSource{IgnoresLimits: true}, &savetree.Index{Name: t.Index.Name, Rank: t.Rank})
}

func addWithIndex(ctx context.Context, s *Store, src chunk.TreeSource, x *savetree.Index) (*chunk.Manifest, error) {
	index, err := x.Encode()
	if err != nil {
		return nil, err
	}
	if len(index) > savetree.MaxIndexBytes || len(src.Files) > savetree.MaxFiles {
		return nil, ErrTooManyFiles
	}
	src.Files = append(src.Files, chunk.TreeFile{Path: savetree.IndexPath, Mode: 0o644, Size: int64(len(index)), Data: index})
	return s.AddTree(ctx, src)
}

// listSources returns where the data of an entry's files comes from. it is nil if the plan keeps the
// stored version. missing has the files of which neither a store nor the directory has that version.
func (t *TreeTracker) listSources(dir TreeDir, e *savetree.Entry, it *treeItem, bases openParts, mayLink bool) (files []chunk.TreeFile, missing []string) {
	for i, f := range e.Files {
		if !f.Mode.IsRegular() || t.isKeptElsewhere(e, i, it) {
			continue
		}
		tracked := t.Files[f.Path]
		file := chunk.TreeFile{Path: path.Join(savetree.FilesDir, f.Path), Mode: f.Mode, Size: f.Size, SourcePath: dir.join(f.Path)}
		if t.isRewritten(e, i, it) {
			file.Growing = e.Kind == savetree.Log || isLogName(path.Base(f.Path))
			file.HardLink = it.hardLink && mayLink && !file.Growing
			file.Data = it.text
			files = append(files, file)
			continue
		}
		file.Base, file.BasePath = bases.find(f, tracked)
		if file.Base == nil && !tracked.isReadableIn(dir, f.Path) {
			missing = append(missing, f.Path)
			continue
		}
		files = append(files, file)
	}
	return files, missing
}

// isRewritten reports whether file i of an entry differs from the tracked file. it is nil if the plan keeps
// the stored version of the entry.
func (t *TreeTracker) isRewritten(e *savetree.Entry, i int, it *treeItem) bool {
	return it != nil && !t.Files[e.Files[i].Path].matches(it.nodes[i].id)
}

func currentID(dir TreeDir, name string) FileID {
	n := &treeNode{}
	if info, err := dir.Root.Stat(dir.join(name)); err == nil {
		n.setInfo(info)
	}
	return n.id
}

// verifyUnchanged returns ErrChanged if the task has modified a save of the plan since the scan. A save
// that the task has deleted or replaced by a rename is intact, because all its files were read.
func (t *TreeTracker) verifyUnchanged(dir TreeDir, p *TreePlan) error {
	for _, it := range p.accepted {
		if it.Kind != savetree.Save {
			continue
		}
		for _, n := range it.nodes {
			if !n.id.Mode.IsRegular() || isLogName(n.name()) {
				continue
			}
			known := trackedFile{ID: n.id, IsLinked: it.hardLink || t.Files[n.path].IsLinked}
			if now := currentID(dir, n.path); !known.matches(now) && now != (FileID{}) {
				return fmt.Errorf("%w: %s was modified while llmos was copying it", ErrChanged, n.path)
			}
		}
	}
	return nil
}

// FailedFile returns the file in the directory that made AddTree fail, or "".
func FailedFile(err error) string {
	if failure, found := errors.AsType[*chunk.TreeFileError](err); found && savetree.IsWithin(failure.Path, savetree.FilesDir) {
		return failure.Path[len(savetree.FilesDir)+1:]
	}
	return ""
}
