package chunk

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/transport/codec"
)

// This file stores trees. A tree is one version of a directory that changes a little at a time. The
// files that a version shares with an earlier version are linked, and are neither read nor sent again.

// TreeName is the name of the tree of a checkpoint directory.
const TreeName = ".llmos-tree"

// IsTree reports whether the manifest describes a tree.
func (m *Manifest) IsTree() bool { return m.Entries[0].Dir && m.Name() == TreeName }

// TreeFile is one file of a tree. Its data comes from the first of Data, Base and SourcePath that is
// available.
type TreeFile struct {
	Path string // relative to the tree
	Mode fs.FileMode
	Size int64

	Data       []byte
	Base       *Content // an earlier tree that has the same file; may be in another store
	BasePath   string   // path in the manifest of Base; empty means the same path as in this tree
	SourcePath string   // relative to TreeSource.Root
	Growing    bool     // the source may be longer than Size, and may grow during the copy
	HardLink   bool     // see Source.HardLink
	IsScratch  bool     // with HardLink: the caller deletes the source, so an identical stored file saves space
}

// TreeSource lists the files of a tree to add to a Store.
type TreeSource struct {
	Name     string // of the content; empty means TreeName
	Root     Root
	OwnerUID int // see Source.OwnerUID
	Files    []TreeFile
	Verify   func() error // see Source.Verify
	// The tree has a few hundred bytes, and may exceed the store's limits.
	IgnoresLimits bool
}

// TreeFileError names the file of a tree that could not be copied.
type TreeFileError struct {
	Path string // see TreeFile.Path
	Err  error
}

func (e *TreeFileError) Error() string { return e.Err.Error() }
func (e *TreeFileError) Unwrap() error { return e.Err }

// AddTree is like Add for a tree. The error wraps ErrNotFound if a file has no intact base and no
// source.
func (s *Store) AddTree(ctx context.Context, src TreeSource) (*Manifest, error) {
	top := cmp.Or(src.Name, TreeName)
	m := &Manifest{Entries: []Entry{{Path: top, Dir: true, Mode: 0o755}}}
	byPath := map[string]TreeFile{}
	dirs := map[string]bool{top: true}
	for _, f := range src.Files {
		name := path.Join(top, f.Path)
		byPath[name] = f
		m.Entries = append(m.Entries, Entry{Path: name, Mode: f.Mode.Perm(), Size: f.Size, diskBytes: f.Size})
		for dir := path.Dir(name); !dirs[dir] && dir != "."; dir = path.Dir(dir) {
			dirs[dir] = true
			m.Entries = append(m.Entries, Entry{Path: dir, Dir: true, Mode: 0o755})
		}
	}
	slices.SortFunc(m.Entries, func(a, b Entry) int { return strings.Compare(a.Path, b.Path) })
	if err := m.validateEntries(); err != nil {
		return nil, unsupportedSourceError("%v", err)
	}
	a := &addOperation{store: s, manifest: m, src: Source{Root: src.Root, OwnerUID: src.OwnerUID, Verify: src.Verify},
		tree: make([]TreeFile, len(m.Entries)), linked: map[int]fileVerification{}, ignoresLimits: src.IgnoresLimits}
	for i := range m.Entries {
		e := &m.Entries[i]
		f := byPath[e.Path]
		f.BasePath = cmp.Or(f.BasePath, e.Path)
		if f.Base != nil && !f.Base.HasFile(f.BasePath, f.Size) {
			f.Base = nil
		}
		switch {
		case e.Dir || f.Data != nil:
		case f.Base != nil && f.Base.store == s, f.Base == nil && f.HardLink:
			e.diskBytes = 0
		case f.Base == nil && f.SourcePath == "":
			return nil, fmt.Errorf("the earlier version of %s: %w", f.Path, ErrNotFound)
		case f.Base == nil:
			if info, err := src.Root.Stat(f.SourcePath); err == nil {
				e.diskBytes = min(allocatedBytes(info), f.Size)
			}
		}
		a.tree[i] = f
	}
	return s.addListedFiles(ctx, a)
}

// HasFile reports whether c has all chunks of a file with the given path and size.
func (c *Content) HasFile(name string, size int64) bool {
	file, found := c.manifest.FindFile(name)
	if !found || c.manifest.version != manifestV3 || c.manifest.Entries[file].Size != size {
		return false
	}
	for r := c.manifest.chunksOf(file); r.From < r.To; r.From++ {
		if !c.HasChunk(r.From) {
			return false
		}
	}
	_, err := c.checkFileSize(file)
	return err == nil
}

// addTreeFile is like copyFile for a file that comes from memory or from an earlier tree.
func (a *addOperation) addTreeFile(ctx context.Context, i int) ([]chunkHashes, error) {
	e, f := &a.manifest.Entries[i], a.tree[i]
	dir, err := os.OpenRoot(a.dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	out, err := os.OpenFile(filepath.Join(a.dir, dataFileName(i)), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	if f.Data != nil {
		if _, err := out.Write(f.Data); err != nil {
			return nil, wrapNoSpace(err)
		}
		e.spans = codec.DetectLayout(out, e.Size)
		return copyAndHashChunks(ctx, out, out, e.spans)
	}
	base := f.Base
	file, _ := base.manifest.FindFile(f.BasePath)
	if base.store == a.store && replaceWithHardLink(base.root, dataFileName(file), dir, dataFileName(i)) == nil {
		a.linked[i] = a.store.lastVerification(base.object, file)
	} else if err := base.readAndVerifyFile(ctx, file, out); err != nil {
		return nil, fmt.Errorf("cannot copy the earlier version of %s: %w", f.Path, wrapNoSpace(err))
	}
	e.spans = base.manifest.Entries[file].spans
	var sums []chunkHashes
	for r := base.manifest.chunksOf(file); r.From < r.To; r.From++ {
		sums = append(sums, chunkHashes{sum: base.manifest.sums[r.From]})
	}
	return sums, nil
}

func (s *Store) lastVerification(o *contentRecord, file int) fileVerification {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.verifications == nil {
		return fileVerification{}
	}
	return o.verifications[file]
}
