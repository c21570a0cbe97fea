// Package dirtree stores a directory as content, and creates the directory again. Pushes, code, outputs,
// written files, environments and volumes all use it.
//
// [Walk] lists a directory. [Listing.Save] adds the listed files to a node's store, and [Listing.Hash]
// prepares them for an upload. [Read] returns the entries of stored content in any encoding, a [Merger]
// combines several trees, and [Tree.Extract] creates or updates a directory. DESIGN.md describes the format.
package dirtree

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"strings"
	"time"

	"llmos/transport/chunk"
)

// Limits of a tree.
const (
	MaxEntries   = 20_000_000
	maxDepth     = 500     // nested directories
	maxPathBytes = 1 << 31 // total length of the paths and link targets
)

// ModeDeleted is the type of an entry that records the deletion of a path. Such a tree describes the changes
// to another directory.
const ModeDeleted = fs.ModeIrregular

// Content is stored content. ReadChunk is like [chunk.Content.ReadChunk], and must be safe for concurrent use.
type Content interface {
	Manifest() *chunk.Manifest
	ReadChunk(i int, dst []byte) ([]byte, error)
}

// ManifestOnly is Content whose data the caller provides in another way.
type ManifestOnly struct{ Of *chunk.Manifest }

// Manifest implements Content.
func (c ManifestOnly) Manifest() *chunk.Manifest { return c.Of }

// ReadChunk implements Content, and always fails.
func (c ManifestOnly) ReadChunk(int, []byte) ([]byte, error) { return nil, chunk.ErrNotFound }

// Tree is a file, or a directory with everything in it.
type Tree struct {
	Name    string  // of the file or directory
	Entries []Entry // the first has the path "."; a directory precedes its entries
}

// Entry is a regular file, a directory, a symbolic link or a deletion.
type Entry struct {
	Path     string // slash-separated and relative to the tree; need not be UTF-8
	Size     int64  // of a regular file
	Modified int64  // in Unix nanoseconds; 0 if unknown, and modifiedAtEpoch for the time 0
	// Link is the target of a symbolic link. The hard links to one regular file of a Content have the same text.
	Link   string
	Xattrs string      // a line NAME="VALUE" for each extended attribute
	Mode   fs.FileMode // the type, the permissions, and a directory's setgid and sticky bits

	// The data of a regular file starts at Offset of a file in the manifest of Content. Content can be nil for
	// an empty file.
	File    int32
	Offset  int64
	Content Content
}

// modifiedAtEpoch stands for the Unix epoch, which reproducible builds give to their files.
const modifiedAtEpoch = math.MinInt64

// EncodeTime returns the value of Entry.Modified for a known time.
func EncodeTime(t time.Time) int64 { return cmp.Or(t.UnixNano(), modifiedAtEpoch) }

// ModTime returns the modification time, or the zero time if it is unknown.
func (e *Entry) ModTime() time.Time {
	switch e.Modified {
	case 0:
		return time.Time{}
	case modifiedAtEpoch:
		return time.Unix(0, 0)
	}
	return time.Unix(0, e.Modified)
}

// IsSymlink reports whether the entry is a symbolic link.
func (e *Entry) IsSymlink() bool { return e.Mode&fs.ModeSymlink != 0 }

const opaqueXattr = "trusted.overlay.opaque"

// overlayXattrs give the entries of an overlay's upper layer their meaning.
var overlayXattrs = []string{opaqueXattr, "trusted.overlay.redirect", "trusted.overlay.metacopy"}

func appendXattr(xattrs, name, value string) string {
	return fmt.Sprintf("%s%s=%q\n", xattrs, name, value)
}

// isOpaque reports whether a directory replaces an existing one, instead of adding to it.
func (e *Entry) isOpaque() bool { return strings.Contains(e.Xattrs, appendXattr("", opaqueXattr, "y")) }

// IsWholeFile reports whether the entry's data is a whole file of the manifest.
func (e *Entry) IsWholeFile() bool {
	return e.Content != nil && e.Offset == 0 && e.Size == e.Content.Manifest().Entries[e.File].Size
}

// Chunks returns the chunks that have the entry's data.
func (e *Entry) Chunks() chunk.Range {
	if e.Size == 0 {
		return chunk.Range{}
	}
	m := e.Content.Manifest()
	return chunk.Range{From: m.ChunkAt(int(e.File), e.Offset), To: m.ChunkAt(int(e.File), e.Offset+e.Size-1) + 1}
}

// Open returns a reader for the data of a regular file.
func (e *Entry) Open() io.Reader { return new(Reader).Open(e) }

// OpenFile returns a reader for a whole file of the manifest.
func OpenFile(c Content, file int) io.Reader { return new(Reader).openManifestFile(c, file) }

// A Reader reads the data of one entry at a time. It keeps the last chunk, which can hold many small files.
type Reader struct {
	content Content
	file    int
	index   int // of the chunk in data
	data    []byte
	err     error // the latest error of ReadChunk
}

// Open returns the data of e. The result is valid until the next call.
func (r *Reader) Open(e *Entry) *io.SectionReader {
	if r.content != e.Content {
		r.data = r.data[:0]
	}
	r.content = e.Content
	r.file = int(e.File)
	return io.NewSectionReader((*fileReader)(r), e.Offset, e.Size)
}

// openManifestFile returns the data of a whole file of the manifest.
func (r *Reader) openManifestFile(c Content, file int) *io.SectionReader {
	return r.Open(&Entry{Content: c, File: int32(file), Size: c.Manifest().Entries[file].Size})
}

// explain returns the error for a failure to decode the data. The data is invalid unless it could not be read.
func (r *Reader) explain(what string, err error) error {
	if r.err != nil || errors.Is(err, ErrInvalid) {
		return cmp.Or(r.err, err)
	}
	return invalidError("cannot decode %s: %v", what, err)
}

type fileReader Reader

// ReadAt implements io.ReaderAt for a range within the file.
func (r *fileReader) ReadAt(dst []byte, at int64) (n int, err error) {
	for n < len(dst) {
		data, err := r.bytesAt(at + int64(n))
		if err != nil {
			return n, err
		}
		n += copy(dst[n:], data)
	}
	return n, nil
}

// bytesAt returns the data from an offset of the file to the end of that chunk.
func (r *fileReader) bytesAt(at int64) (_ []byte, err error) {
	m := r.content.Manifest()
	i := m.ChunkAt(r.file, at)
	if i != r.index || len(r.data) == 0 {
		r.index = i
		if r.data, err = r.content.ReadChunk(i, r.data); err != nil {
			r.data = nil
			r.err = err
			return nil, err
		}
	}
	return r.data[at-m.Chunk(i).Offset:], nil
}

// IsDir reports whether the tree is a directory.
func (t *Tree) IsDir() bool { return t.Entries[0].Mode.IsDir() }

// Select returns the tree with only the entries that satisfy keep. A directory that fails keep loses its entries.
func (t *Tree) Select(keep func(*Entry) bool) *Tree {
	selected := &Tree{Name: t.Name, Entries: []Entry{t.Entries[0]}}
	dropped := map[string]bool{}
	for i := range t.Entries[1:] {
		e := &t.Entries[i+1]
		if (len(dropped) == 0 || !dropped[parentOf(e.Path)]) && keep(e) {
			selected.Entries = append(selected.Entries, *e)
		} else if e.Mode.IsDir() {
			dropped[e.Path] = true
		}
	}
	return selected
}

// Sub returns the file or directory at a path as a tree of its own, or nil if the path does not exist. A link to a
// file elsewhere in t becomes that file.
func (t *Tree) Sub(top string) *Tree {
	sub := &Tree{Name: path.Base(top)}
	var find func(string) *Entry
	for _, e := range t.Entries {
		if !isWithin(e.Path, top) {
			continue
		}
		name := strings.TrimPrefix(e.Path, top+"/")
		if e.Path == top {
			name = "."
		}
		if e.IsSymlink() && (name == "." || !IsInnerLink(name, e.Link)) {
			if find == nil {
				find = t.finder()
			}
			if target, _ := Resolve(e.Path, find); target != nil && target.Mode.IsRegular() {
				e = *target
			}
		}
		e.Path = name
		sub.Entries = append(sub.Entries, e)
	}
	if sub.Entries == nil {
		return nil
	}
	return sub
}

// SubDir is like Sub, and returns an empty directory unless the path is a directory.
func (t *Tree) SubDir(top string) *Tree {
	if sub := t.Sub(top); sub != nil && sub.IsDir() {
		return sub
	}
	return EmptyDir(path.Base(top))
}

// EmptyDir returns a directory without entries.
func EmptyDir(name string) *Tree {
	return &Tree{Name: name, Entries: []Entry{{Path: ".", Mode: fs.ModeDir | 0o755}}}
}

// validate returns an error unless every entry is in a directory that precedes it.
func (t *Tree) validate() error {
	if len(t.Entries) == 0 || t.Entries[0].Path != "." || !t.IsDir() && !t.Entries[0].Mode.IsRegular() {
		return invalidError("the top directory is missing")
	}
	dirs := map[string]bool{".": t.IsDir()}
	for _, e := range t.Entries[1:] {
		name := path.Base(e.Path)
		parent := parentOf(e.Path)
		if !dirs[parent] || e.Path != joinPath(parent, name) || name == "." || name == ".." || strings.ContainsRune(name, 0) {
			return invalidError("%q is not in a listed directory", e.Path)
		}
		if e.Mode.IsDir() {
			dirs[e.Path] = true
		}
	}
	return nil
}

// ErrInvalid marks content that no release has written. The content matches its digest, so no other copy helps.
var ErrInvalid = errors.New("invalid directory index")

func invalidError(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// parentOf is path.Dir for a clean path.
func parentOf(name string) string {
	if i := strings.LastIndexByte(name, '/'); i >= 0 {
		return name[:i]
	}
	return "."
}

// joinPath is path.Join for clean paths.
func joinPath(dir, name string) string {
	switch {
	case dir == ".":
		return name
	case name == ".":
		return dir
	}
	return dir + "/" + name
}

func isWithin(name, dir string) bool {
	rest, found := strings.CutPrefix(name, dir)
	return dir == "." || found && (rest == "" || rest[0] == '/')
}

// comparePaths orders paths as a walk does: each directory is followed by its entries, sorted by name.
func comparePaths(a, b string) int {
	switch n := commonPrefix(a, b); {
	case a == b:
		return 0
	case a == ".", b != "." && (n == len(a) || n < len(b) && a[n] == '/'):
		return -1
	case b == ".", n == len(b), b[n] == '/':
		return 1
	default:
		return cmp.Compare(a[n], b[n])
	}
}

func commonPrefix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}
