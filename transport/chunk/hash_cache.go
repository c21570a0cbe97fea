package chunk

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/transport/codec"
)

// This file lets a client hash only the files that have changed since its previous upload. See
// "Hash cache" in DESIGN.md.

const (
	// hashCacheFormat must change with the encoding of packs, the detection of spans or a hash function.
	hashCacheFormat   = 1
	maxHashCaches     = 64 // one for each uploaded directory
	maxHashCacheBytes = 8 << 20

	// Upper bounds on the resolution of file times, with and without fractions of a second.
	fineTimeResolution   = 50 * time.Millisecond
	coarseTimeResolution = 2 * time.Second
)

// fileStamp is the metadata that reveals a change to a file. Times are in Unix nanoseconds.
type fileStamp struct {
	size, modified, changed int64
	device, inode           uint64
}

// isRacy reports whether a write after now could leave the stamp unchanged, because the write could
// fall into the same clock tick as the previous change.
func (s fileStamp) isRacy(now time.Time) bool {
	resolution := fineTimeResolution
	if s.changed%int64(time.Second) == 0 {
		resolution = coarseTimeResolution
	}
	return s.changed >= now.Add(-resolution).UnixNano()
}

// stampKey is a hash of the paths, modes and stamps from which a file of a manifest is generated.
// The zero key means that the file must not be cached.
type stampKey [sha256.Size]byte

// cachedFile is the result of hashing one file of a manifest.
type cachedFile struct {
	Size      int64
	Spans     []codec.Span
	Sums      []Sum
	Checksums []Checksum
}

// hashCache holds the hashes of one directory. A nil cache is always empty. Errors are ignored,
// because a lost cache only makes the client read the files again.
type hashCache struct {
	path   string
	loaded map[stampKey]*cachedFile
	keys   []stampKey // by manifest entry
}

// loadHashCache reads the cache for the directory root from cacheDir. It returns nil if cacheDir is empty.
func loadHashCache(cacheDir, root string) *hashCache {
	if cacheDir == "" {
		return nil
	}
	name := fmt.Sprintf("%d-%x", hashCacheFormat, sha256.Sum256([]byte(root)))
	c := &hashCache{path: filepath.Join(cacheDir, name)}
	info, err := os.Stat(c.path)
	if err != nil || info.Size() > maxHashCacheBytes {
		return c
	}
	data, err := os.ReadFile(c.path)
	if err != nil || len(data) < sha256.Size {
		return c
	}
	body := data[sha256.Size:]
	if sha256.Sum256(body) != [sha256.Size]byte(data) {
		return c
	}
	if gob.NewDecoder(bytes.NewReader(body)).Decode(&c.loaded) != nil {
		c.loaded = nil
	}
	return c
}

// stampFiles computes the key of each file of l. It must precede all reads of the files.
func (c *hashCache) stampFiles(ctx context.Context, l *LocalFiles) error {
	if c == nil {
		return nil
	}
	now := time.Now()
	c.keys = make([]stampKey, len(l.manifest.Entries))
	return forEachParallel(ctx, len(c.keys), func(file int, buf []byte) error {
		if !l.manifest.Entries[file].Dir {
			c.keys[file] = l.stampKey(file, now, buf)
		}
		return nil
	})
}

func (l *LocalFiles) stampKey(file int, now time.Time, buf []byte) stampKey {
	text := fmt.Appendf(buf[:0], "packed=%t\x00", l.packs != nil)
	for _, i := range l.listing.withAncestors(l.listedRange(file)) {
		e := l.listing.EntryAt(i)
		text = fmt.Appendf(text, "%s\x00%s\x00%d\x00", e.Path, e.Link, uint32(e.Mode))
		if !e.Mode.IsRegular() {
			continue
		}
		s, ok := readFileStamp(l.listing.DiskPath(i))
		isAsListed := s.size == e.Size && s.modified == e.modified
		if !ok || !isAsListed || s.isRacy(now) {
			return stampKey{}
		}
		for _, n := range []uint64{uint64(s.size), uint64(s.modified), uint64(s.changed), s.device, s.inode} {
			text = binary.LittleEndian.AppendUint64(text, n)
		}
	}
	return sha256.Sum256(text)
}

// find returns the hashes of a manifest entry, or nil if the entry must be read.
func (c *hashCache) find(file int) *cachedFile {
	if c == nil {
		return nil
	}
	return c.loaded[c.keys[file]]
}

// save replaces the cache with the hashes of l. It neither locks nor syncs the cache, because
// loadHashCache rejects the result of concurrent or interrupted writes.
func (c *hashCache) save(l *LocalFiles) {
	if c == nil {
		return
	}
	m := l.manifest
	files := map[stampKey]*cachedFile{}
	for file, key := range c.keys {
		if key == (stampKey{}) {
			continue
		}
		e := m.Entries[file]
		r := m.chunksOf(file)
		files[key] = &cachedFile{e.Size, e.spans, m.sums[r.From:r.To], l.checksums[r.From:r.To]}
	}
	var body bytes.Buffer
	err := gob.NewEncoder(&body).Encode(files)
	if err != nil || len(files) == 0 || sha256.Size+body.Len() > maxHashCacheBytes {
		return
	}
	sum := sha256.Sum256(body.Bytes())
	dir := filepath.Dir(c.path)
	_ = os.MkdirAll(dir, 0o700)
	c.remove() // ext4 would flush a file that is overwritten
	_ = os.WriteFile(c.path, append(sum[:], body.Bytes()...), filePerm)
	trimHashCaches(dir)
}

func (c *hashCache) remove() {
	if c != nil {
		_ = os.Remove(c.path)
	}
}

// trimHashCaches deletes all caches in dir except the newest maxHashCaches.
func trimHashCaches(dir string) {
	entries, _ := os.ReadDir(dir)
	var caches []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			caches = append(caches, info)
		}
	}
	slices.SortFunc(caches, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, info := range caches[min(maxHashCaches, len(caches)):] {
		_ = os.Remove(filepath.Join(dir, info.Name()))
	}
}
