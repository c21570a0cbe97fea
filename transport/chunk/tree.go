package chunk

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"llmos/transport/codec"
)

// This file describes the files of new content. The files that the content shares with an earlier version are
// linked, and are neither read nor sent again.

// TreeName is the name of the tree of a checkpoint directory.
const TreeName = ".llmos-tree"

// IsTree reports whether the manifest describes a tree.
func (m *Manifest) IsTree() bool { return m.Entries[0].Dir && m.Name() == TreeName }

// TreeFile is one file of new content. AddTree takes its data from the first of Data, Base and SourcePath that is
// available, and HashFiles from Data or Reader.
type TreeFile struct {
	Path  string // relative to the content; "." if the content is this file
	Mode  fs.FileMode
	Size  int64
	Spans []codec.Span // nil to detect them

	Data       []byte
	Base       *Content // an earlier tree that has the same file; may be in another store
	BasePath   string   // path in the manifest of Base; empty means the same path as in this tree
	SourcePath string   // relative to Root
	Root       Root     // nil means TreeSource.Root
	Growing    bool     // the source may be longer than Size, and may grow during the copy
	HardLink   bool     // link the source into the store where possible; a later write to it corrupts the content
	IsScratch  bool     // with HardLink: the caller deletes the source, so an identical stored file saves space

	Reader io.ReaderAt
	Stamp  [sha256.Size]byte // if not zero, identifies the data in a HashCache
	Hashes *FileHashes       // if set, the file need not be read; Reader must verify the data
}

func (f *TreeFile) layout(data io.ReaderAt) []codec.Span {
	if f.Spans != nil {
		return f.Spans
	}
	return codec.DetectLayout(data, f.Size)
}

// TreeSource lists the files to add to a Store.
type TreeSource struct {
	Name     string // of the content; empty means TreeName
	Root     Root
	OwnerUID int // see CheckOwner
	Files    []TreeFile
	// Verify, if set, is called after all files have been read. An error discards the copy. AddTree
	// detects a change only to the file that it is reading, so Verify must check the other files.
	Verify func() error
	// OnCopied, if set, is called with the size of each file after the file has been read.
	OnCopied func(bytes int64)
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

// maxNameBytes limits the name of content.
const maxNameBytes = 255

// listFiles returns a manifest without spans and hashes, and the file of each of its entries.
func listFiles(name string, files []TreeFile) (*Manifest, []TreeFile, error) {
	if !utf8.ValidString(name) || len(name) > maxNameBytes {
		return nil, nil, unsupportedSourceError("the name %q is too long or is not valid UTF-8", name)
	}
	m := &Manifest{}
	byPath := map[string]TreeFile{}
	dirs := map[string]bool{".": true}
	for _, f := range files {
		at := path.Join(name, f.Path)
		byPath[at] = f
		m.Entries = append(m.Entries, Entry{Path: at, Mode: f.Mode.Perm(), Size: f.Size, diskBytes: f.Size})
		for dir := path.Dir(at); !dirs[dir]; dir = path.Dir(dir) {
			dirs[dir] = true
			m.Entries = append(m.Entries, Entry{Path: dir, Dir: true, Mode: 0o755})
		}
	}
	if len(files) == 0 {
		m.Entries = []Entry{{Path: name, Dir: true, Mode: 0o755}}
	}
	slices.SortFunc(m.Entries, func(a, b Entry) int { return strings.Compare(a.Path, b.Path) })
	if err := m.validateEntries(); err != nil {
		return nil, nil, unsupportedSourceError("%v", err)
	}
	byEntry := make([]TreeFile, len(m.Entries))
	for i, e := range m.Entries {
		byEntry[i] = byPath[e.Path]
	}
	return m, byEntry, nil
}

// AddTree copies files into the store, atomically and durably, and pins the content once for the caller. The copy uses
// reflinks where the file system supports them. The error wraps ErrUnsupportedSource, ErrSourceChanged or ErrNoSpace
// where applicable, and ErrNotFound if a file has no intact base and no source.
func (s *Store) AddTree(ctx context.Context, src TreeSource) (*Manifest, error) {
	m, files, err := listFiles(cmp.Or(src.Name, TreeName), src.Files)
	if err != nil {
		return nil, err
	}
	a := &addOperation{store: s, manifest: m, src: src, tree: files, linked: map[int]fileVerification{}}
	for i, f := range files {
		e := &m.Entries[i]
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
			if info, err := cmp.Or(f.Root, src.Root).Stat(f.SourcePath); err == nil {
				e.diskBytes = min(allocatedBytes(info), f.Size)
			}
		}
		a.tree[i] = f
	}
	defer a.cleanup()
	if err := a.reserveSpace(); err != nil {
		return nil, fmt.Errorf("cannot store %s: %w", m.Name(), WrapNoSpace(err))
	}
	chunks, err := a.copyFiles(ctx)
	if err == nil && src.Verify != nil {
		err = src.Verify()
	}
	if err != nil {
		return nil, err
	}
	sums := make([]Sum, len(chunks))
	a.checksums = make(checksumTable, len(chunks))
	for i, k := range chunks {
		sums[i] = k.sum
		a.checksums.set(i, k.checksum)
	}
	if err := m.finalize(sums); err != nil {
		return nil, unsupportedSourceError("%v", err)
	}
	if err := a.commitToStore(ctx); err != nil {
		return nil, fmt.Errorf("cannot store %s: %w", m.Name(), WrapNoSpace(err))
	}
	return m, nil
}

// HasFile reports whether c has all chunks of a file with the given path and size.
func (c *Content) HasFile(name string, size int64) bool {
	file, found := c.manifest.FindFile(name)
	if !found || c.manifest.version != manifestV3 || c.manifest.Entries[file].Size != size {
		return false
	}
	_, err := c.checkFileSize(file)
	return err == nil && c.HasFiles(FileSet{file})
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
			return nil, WrapNoSpace(err)
		}
		e.spans = f.layout(out)
		return copyAndHashChunks(ctx, out, out, e.spans)
	}
	base := f.Base
	file, _ := base.manifest.FindFile(f.BasePath)
	if base.store == a.store && replaceWithHardLink(base.root, dataFileName(file), dir, dataFileName(i)) == nil {
		a.linked[i] = a.store.lastVerification(base.object, file)
	} else if err := base.readAndVerifyFile(ctx, file, out); err != nil {
		return nil, fmt.Errorf("cannot copy the earlier version of %s: %w", f.Path, WrapNoSpace(err))
	}
	e.spans = base.manifest.Entries[file].spans
	var sums []chunkHashes
	for r := base.manifest.FileChunks(file); r.From < r.To; r.From++ {
		sums = append(sums, chunkHashes{base.manifest.sums[r.From], base.ChunkChecksum(r.From)})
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
