package chunk

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"sort"
	"strings"

	"llmos/transport/codec"
)

// Limits of a manifest.
const (
	MaxEntries       = 100_000        // files and directories in one content
	MaxManifestBytes = 768 << 20      // encoded size; the chunk hashes of maxContentBytes need 512 MiB
	MaxPathBytes     = 4096           // length of an entry's path
	maxContentBytes  = int64(1) << 44 // total size of all files
)

// Manifest describes content: a single file, or a directory and everything in it. Entries are
// sorted by path, so a directory precedes its contents. Manifests come from DecodeManifest,
// HashFiles or a Store, and are immutable.
type Manifest struct {
	Entries []Entry

	digest    Digest
	version   manifestVersion
	runs      []chunkRun // runs of all files, in order
	sums      []Sum      // by chunk; nil in version 1
	numChunks int
}

// Entry is a file or directory in a Manifest.
type Entry struct {
	Path string // slash-separated; the first element is the content's name
	Dir  bool
	Mode fs.FileMode // permission bits only
	Size int64       // in bytes; zero for a directory

	spans     []codec.Span
	diskBytes int64             // disk usage of the source file when listed; less than Size for a sparse file
	sum       [sha256.Size]byte // hash of the whole file; version 1 only
}

// chunkRun is a range of one file that holds a single numeric type. Every chunk of a run except the
// last has MaxSize bytes.
type chunkRun struct {
	file       int
	span       codec.Span
	firstChunk int // index of the run's first chunk
}

// Digest returns the digest that identifies the content.
func (m *Manifest) Digest() Digest { return m.digest }

// Name returns the name of the top-level file or directory.
func (m *Manifest) Name() string { return m.Entries[0].Path }

// TotalSize returns the total size of all files in bytes.
func (m *Manifest) TotalSize() (n int64) {
	for _, e := range m.Entries {
		n += e.Size
	}
	return n
}

// NumFiles returns the number of files in the manifest.
func (m *Manifest) NumFiles() (n int) {
	for _, e := range m.Entries {
		if !e.Dir {
			n++
		}
	}
	return n
}

// NumChunks returns the number of chunks. Chunks are numbered from 0, file by file.
func (m *Manifest) NumChunks() int { return m.numChunks }

// Chunk returns the description of chunk i. It panics if i is out of range.
func (m *Manifest) Chunk(i int) Chunk {
	if i < 0 || i >= m.numChunks {
		panic(fmt.Sprintf("chunk index %d is out of range for %d chunks", i, m.numChunks))
	}
	r := &m.runs[sort.Search(len(m.runs), func(k int) bool { return m.runs[k].firstChunk > i })-1]
	from := int64(i-r.firstChunk) * MaxSize
	c := Chunk{File: r.file, Offset: r.span.Offset + from, Size: int(min(MaxSize, r.span.Size-from)), DType: r.span.DType}
	if m.sums != nil {
		c.Sum = m.sums[i]
	}
	return c
}

// MatchesChunk reports whether raw matches the hash of chunk i. The result is always false for a
// version 1 manifest.
func (m *Manifest) MatchesChunk(i int, raw []byte) bool {
	return m.sums != nil && m.version.hashChunk(raw) == m.sums[i]
}

// MatchesV1File reports whether data has the hash of a file in a version 1 manifest.
func (m *Manifest) MatchesV1File(file int, data io.Reader) (bool, error) {
	h := sha256.New()
	_, err := io.Copy(h, data)
	return [sha256.Size]byte(h.Sum(nil)) == m.Entries[file].sum, err
}

// DigestWithout returns a hash of the manifest that omits the hashes of one file's chunks.
func (m *Manifest) DigestWithout(file int) Digest {
	other := *m
	chunks := m.FileChunks(file)
	other.sums = slices.Concat(m.sums[:min(chunks.From, len(m.sums))], m.sums[min(chunks.To, len(m.sums)):])
	return sha256.Sum256(other.Encode())
}

// SearchPath returns the index of the first entry whose path is not before the given path.
func (m *Manifest) SearchPath(path string) int {
	return sort.Search(len(m.Entries), func(i int) bool { return m.Entries[i].Path >= path })
}

// FindFile returns the index in m.Entries of the file with the given path.
func (m *Manifest) FindFile(path string) (file int, found bool) {
	file = m.SearchPath(path)
	return file, file < len(m.Entries) && m.Entries[file].Path == path && !m.Entries[file].Dir
}

// FileChunks returns the range of chunks that belong to a file.
func (m *Manifest) FileChunks(file int) Range {
	at := func(file int) int {
		k := sort.Search(len(m.runs), func(k int) bool { return m.runs[k].file >= file })
		if k == len(m.runs) {
			return m.numChunks
		}
		return m.runs[k].firstChunk
	}
	return Range{at(file), at(file + 1)}
}

// ChunkAt returns the index of the chunk that contains the given offset of a file.
func (m *Manifest) ChunkAt(file int, offset int64) int {
	k := sort.Search(len(m.runs), func(k int) bool {
		r := &m.runs[k]
		return r.file > file || r.file == file && r.span.Offset > offset
	}) - 1
	return m.runs[k].firstChunk + int((offset-m.runs[k].span.Offset)/MaxSize)
}

// buildChunkIndex numbers the chunks. The entries must already be validated.
func (m *Manifest) buildChunkIndex() {
	m.runs, m.numChunks = nil, 0
	for i, e := range m.Entries {
		for _, s := range e.spans {
			m.runs = append(m.runs, chunkRun{i, s, m.numChunks})
			m.numChunks += chunkCountForSize(s.Size)
		}
	}
}

func chunkCountForSize(size int64) int { return int((size + MaxSize - 1) / MaxSize) }

// validateEntries checks the number, paths, order and total size of the entries.
func (m *Manifest) validateEntries() error {
	if len(m.Entries) == 0 {
		return errors.New("there are no entries")
	}
	if len(m.Entries) > MaxEntries {
		return fmt.Errorf("there are more than %d files and directories", MaxEntries)
	}
	total := int64(0)
	dirs := map[string]bool{}
	for i, e := range m.Entries {
		switch parent := path.Dir(e.Path); {
		case e.Path == "" || len(e.Path) > MaxPathBytes || strings.ContainsRune(e.Path, 0) || path.Clean(e.Path) != e.Path ||
			!isLocalPath(e.Path):
			return fmt.Errorf("entry %d: invalid path %q", i+1, e.Path)
		case i == 0 && parent != ".":
			return fmt.Errorf("entry 1: %q is not the top-level file or directory", e.Path)
		case i > 0 && !dirs[parent]:
			return fmt.Errorf("entry %d: the parent directory of %q is not listed", i+1, e.Path)
		case i > 0 && e.Path <= m.Entries[i-1].Path:
			return fmt.Errorf("entry %d: %q is out of order", i+1, e.Path)
		case e.Size < 0 || e.Size > maxContentBytes-total:
			return fmt.Errorf("entry %d: the total size exceeds %d bytes", i+1, maxContentBytes)
		}
		total += e.Size
		if e.Dir {
			dirs[e.Path] = true
		}
	}
	return nil
}

// isLocalPath reports whether a clean path is below the current directory.
func isLocalPath(p string) bool {
	return !path.IsAbs(p) && p != "." && p != ".." && !strings.HasPrefix(p, "../")
}
