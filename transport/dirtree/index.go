package dirtree

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"

	"github.com/zeebo/xxh3"

	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// This file encodes and decodes the index of a directory. See "Format" in DESIGN.md.

// Paths in the manifest, relative to the content's name.
const (
	reservedDir = ".llmos-index"
	packPrefix  = reservedDir + "/pack-"
	// The suffix makes a reader of volumes in release 0.10.0 fail, instead of finding no files.
	indexName = "entries.tar"
	timesName = "times"
)

// indexDirPrefix and the number of files are the path of the directory with the index. No file system allows
// such a long name, so no other content has it. A release without this format fails, and shows the name.
var indexDirPrefix = reservedDir + "/To read these files, upgrade llmos to release 0.11 or later" + strings.Repeat(".", 200)

// An entry's first byte has one of these values, and the flags.
const (
	kindDir byte = iota
	kindSymlink
	kindDeleted
	kindEmptyFile
	kindOwnFile   // the manifest has the file under its path
	kindNextPack  // the data starts the next pack
	kindSamePack  // the data follows that of the previous packed file
	kindHardLink  // to an earlier file with flagHasLinks
	flagHasLinks  = 0x40
	flagHasXattrs = 0x80
)

const (
	pageEntries  = 4096     // average length of the runs of entries that have their own chunks
	maxTextBytes = 64 << 10 // of one path, link target or list of attributes
	timeBytes    = 8

	unixSetgid = 0o2000
	unixSticky = 0o1000
)

func hashPath(name string) uint64 { return xxh3.HashString(name) }

// pagedFile is a generated file whose chunks start at the same entries in every version.
type pagedFile struct {
	data  []byte
	spans []codec.Span
	start int
}

func (f *pagedFile) endPage() {
	if len(f.data) > f.start {
		f.spans = append(f.spans, codec.Span{Offset: int64(f.start), Size: int64(len(f.data) - f.start)})
		f.start = len(f.data)
	}
}

func (f *pagedFile) treeFile(name string) chunk.TreeFile {
	f.endPage()
	return chunk.TreeFile{Path: name, Mode: 0o644, Size: int64(len(f.data)), Data: f.data, Spans: f.spans}
}

// IndexFiles returns the files that describe the listing. They complete the pieces from Divide to content.
func (l *Listing) IndexFiles() []chunk.TreeFile {
	if !l.Entries[0].Mode.IsDir() {
		return nil
	}
	var index, times pagedFile
	var previous string
	var pack *Piece
	files := 0
	for _, e := range l.Entries {
		if e.isOmitted || e.first != nil && e.first.isOmitted {
			continue
		}
		if hashPath(e.Path)%pageEntries == 0 {
			index.endPage()
			times.endPage()
			previous = ""
		}
		kind := e.kind(pack)
		if kind == kindNextPack {
			pack = e.piece
		}
		if kind != kindDir && kind != kindDeleted {
			files++
		}
		index.data = e.appendTo(index.data, kind, previous)
		times.data = binary.LittleEndian.AppendUint64(times.data, uint64(e.Modified))
		previous = e.Path
	}
	dir := fmt.Sprintf("%s%d/", indexDirPrefix, files)
	return []chunk.TreeFile{index.treeFile(dir + indexName), times.treeFile(dir + timesName)}
}

// kind returns the kind of the entry's record. pack has the previous packed file.
func (e *ListedEntry) kind(pack *Piece) byte {
	switch {
	case e.Mode.IsDir():
		return kindDir
	case e.IsSymlink():
		return kindSymlink
	case e.Mode&ModeDeleted != 0:
		return kindDeleted
	case e.first != nil && e.first != e:
		return kindHardLink
	case e.piece == nil:
		return kindEmptyFile
	case !e.piece.IsPack():
		return kindOwnFile
	case e.piece == pack:
		return kindSamePack
	}
	return kindNextPack
}

func (e *ListedEntry) appendTo(b []byte, kind byte, previous string) []byte {
	flags := kind
	if e.first == e {
		flags |= flagHasLinks
	}
	if e.Xattrs != "" {
		flags |= flagHasXattrs
	}
	shared := commonPrefix(previous, e.Path)
	b = append(b, flags)
	b = binary.AppendUvarint(b, uint64(shared))
	b = appendText(b, e.Path[shared:])
	b = binary.AppendUvarint(b, uint64(unixMode(e.Mode)))
	switch kind {
	case kindSymlink:
		b = appendText(b, e.Link)
	case kindHardLink:
		b = appendText(b, e.first.Path)
	case kindNextPack, kindSamePack:
		b = binary.AppendUvarint(b, uint64(e.Size))
	}
	if e.Xattrs != "" {
		b = appendText(b, e.Xattrs)
	}
	return b
}

func appendText(b []byte, text string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

// StoredMode returns the part of a mode that a stored directory keeps.
func StoredMode(mode fs.FileMode) fs.FileMode { return fileMode(mode.Type(), unixMode(mode)) }

// unixMode returns the permissions, and a directory's setgid and sticky bits.
func unixMode(mode fs.FileMode) int64 {
	bits := int64(mode.Perm())
	if mode.IsDir() && mode&fs.ModeSetgid != 0 {
		bits |= unixSetgid
	}
	if mode.IsDir() && mode&fs.ModeSticky != 0 {
		bits |= unixSticky
	}
	return bits
}

// fileMode reverses unixMode for an entry of the given type.
func fileMode(kind fs.FileMode, bits int64) fs.FileMode {
	mode := kind | fs.FileMode(bits).Perm()
	if kind.IsDir() && bits&unixSetgid != 0 {
		mode |= fs.ModeSetgid
	}
	if kind.IsDir() && bits&unixSticky != 0 {
		mode |= fs.ModeSticky
	}
	return mode
}

// findIndex returns the position of the index in m. The times follow the index.
func findIndex(m *chunk.Manifest) (file int, found bool) {
	dir := m.SearchPath(m.Name() + "/" + indexDirPrefix)
	if dir+2 >= len(m.Entries) || !strings.HasPrefix(m.Entries[dir].Path, m.Name()+"/"+indexDirPrefix) {
		return 0, false
	}
	return dir + 1, true
}

// indexReader decodes an untrusted index. After the first error, all reads return zero values.
type indexReader struct {
	content  Content
	manifest *chunk.Manifest
	in       *bufio.Reader
	err      error

	textBytes int64
	previous  string
	pack      int // the manifest's file with the last packed entry
	offset    int64
	linked    map[string]Entry // the files with flagHasLinks
}

func readIndex(c Content, file int) ([]Entry, error) {
	m := c.Manifest()
	count := m.Entries[file+1].Size / timeBytes
	if count > MaxEntries || m.Entries[file].Size > 2*maxPathBytes {
		return nil, invalidError("there are more than %d entries", MaxEntries)
	}
	var indexData, timeData Reader
	r := &indexReader{content: c, manifest: m, pack: file + 1, linked: map[string]Entry{}}
	r.in = bufio.NewReader(indexData.openManifestFile(c, file))
	times := bufio.NewReader(timeData.openManifestFile(c, file+1))
	entries := make([]Entry, 0, min(count, 1<<20))
	for range count {
		e := r.readEntry()
		if r.err != nil {
			return nil, indexData.explain("the entries", r.err)
		}
		modified, err := times.Peek(timeBytes)
		if err != nil {
			return nil, timeData.explain("the times", err)
		}
		e.Modified = int64(binary.LittleEndian.Uint64(modified))
		_, _ = times.Discard(timeBytes) // Peek has buffered the bytes
		entries = append(entries, e)
	}
	return entries, nil
}

func (r *indexReader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = invalidError(format, args...)
	}
}

func (r *indexReader) readNumber(limit int64) int64 {
	if r.err != nil {
		return 0
	}
	n, err := binary.ReadUvarint(r.in)
	if r.err = err; n > uint64(limit) {
		r.fail("a number is too large after %q", r.previous)
		return 0
	}
	return int64(n)
}

// readText returns prefix, followed by the next text.
func (r *indexReader) readText(prefix string) string {
	text := make([]byte, int64(len(prefix))+r.readNumber(maxTextBytes-int64(len(prefix))))
	if r.textBytes += int64(len(text)); r.textBytes > maxPathBytes {
		r.fail("the paths exceed %d bytes", int64(maxPathBytes))
	}
	if r.err == nil {
		_, r.err = io.ReadFull(r.in, text[copy(text, prefix):])
	}
	return string(text)
}

func (r *indexReader) readEntry() (e Entry) {
	var flags byte
	flags, r.err = r.in.ReadByte()
	name := r.readText(r.previous[:r.readNumber(int64(len(r.previous)))])
	if r.previous != "" && comparePaths(r.previous, name) >= 0 {
		r.fail("%q is out of order", name)
	}
	if strings.Count(name, "/") > 2*maxDepth { // Graft can put one walk below another
		r.fail("the directories are nested too deeply")
	}
	r.previous = name
	bits := r.readNumber(0o7777)
	switch kind := flags &^ (flagHasLinks | flagHasXattrs); kind {
	case kindDir:
		e.Mode = fs.ModeDir
	case kindSymlink:
		e = Entry{Mode: fs.ModeSymlink, Link: r.readText("")}
	case kindDeleted:
		e.Mode = ModeDeleted
	case kindEmptyFile:
		e.Content = r.content
	case kindOwnFile:
		e = r.locateOwnFile(name)
	case kindNextPack, kindSamePack:
		e = r.readPackedFile(kind)
	case kindHardLink:
		if e = r.linked[r.readText("")]; e.Link == "" {
			r.fail("the hard link %q has no earlier file", name)
		}
	default:
		r.fail("%q has the unknown type %d", name, kind)
	}
	e.Path = name
	e.Mode = fileMode(e.Mode.Type(), bits)
	if flags&flagHasXattrs != 0 {
		e.Xattrs = r.readText("")
	}
	if flags&flagHasLinks != 0 && e.Mode.IsRegular() {
		e.Link = name
		r.linked[name] = e
	}
	return e
}

func (r *indexReader) locateOwnFile(name string) Entry {
	file, found := r.manifest.FindFile(r.manifest.Name() + "/" + name)
	if !found {
		r.fail("the data of %q is missing", name)
		return Entry{}
	}
	return Entry{Content: r.content, File: int32(file), Size: r.manifest.Entries[file].Size}
}

func (r *indexReader) readPackedFile(kind byte) Entry {
	if kind == kindNextPack {
		r.pack++
		r.offset = 0
	}
	if r.pack >= len(r.manifest.Entries) {
		r.fail("a pack is missing after %q", r.previous)
		return Entry{}
	}
	e := Entry{Content: r.content, File: int32(r.pack), Offset: r.offset}
	e.Size = r.readNumber(r.manifest.Entries[r.pack].Size - r.offset)
	r.offset += e.Size
	return e
}

// IndexChunks returns the chunks that Read needs for content with an index, and otherwise an empty range.
func IndexChunks(m *chunk.Manifest) chunk.Range {
	file, found := findIndex(m)
	if !found {
		return chunk.Range{}
	}
	return chunk.Range{From: m.FileChunks(file).From, To: m.FileChunks(file + 1).To}
}

// Measure returns the number of files and links in content, and the size of the files. It reads no index.
func Measure(m *chunk.Manifest) (files int, bytes int64) {
	bytes = m.TotalSize()
	if file, found := findIndex(m); found {
		_, _ = fmt.Sscan(strings.TrimPrefix(m.Entries[file-1].Path, path.Join(m.Name(), indexDirPrefix)), &files)
		return files, bytes - m.Entries[file].Size - m.Entries[file+1].Size
	}
	if files, isPacked := countTarredFiles(m); isPacked {
		return files, bytes
	}
	return m.NumFiles(), bytes
}

// FilesSum returns a hash that is equal for all content that differs only in modification times.
func FilesSum(m *chunk.Manifest) chunk.Digest {
	if file, found := findIndex(m); found {
		return m.DigestWithout(file + 1)
	}
	return m.Digest()
}
