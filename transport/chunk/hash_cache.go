package chunk

import (
	"bytes"
	"crypto/sha256"
	"encoding/gob"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"llmos/transport/codec"
)

// This file lets a client hash only the files that have changed since its previous upload. See
// "Hash cache" in DESIGN.md.

const (
	// hashCacheFormat must change with the encoding of packs, the detection of spans or a hash function.
	hashCacheFormat   = 2
	maxHashCaches     = 64 // one for each uploaded directory
	maxHashCacheBytes = 64 << 20
)

// stampKey is a TreeFile.Stamp.
type stampKey = [sha256.Size]byte

// FileHashes is the result of hashing one file of a manifest.
type FileHashes struct {
	Spans     []codec.Span
	Sums      []Sum
	Checksums []Checksum
}

// HashesOf returns the hashes of a file without checksums, or nil for a manifest with another hash function.
func (m *Manifest) HashesOf(file int) *FileHashes {
	if m.version != manifestV3 {
		return nil
	}
	r := m.FileChunks(file)
	return &FileHashes{m.Entries[file].spans, m.sums[r.From:r.To], make([]Checksum, r.To-r.From)}
}

// HashCache holds the hashes of one directory. A nil cache is always empty. Errors are ignored,
// because a lost cache only makes the client read the files again.
type HashCache struct {
	path   string
	loaded map[stampKey]*FileHashes
}

// LoadHashCache reads the cache for the directory root from cacheDir.
func LoadHashCache(cacheDir, root string) *HashCache {
	name := fmt.Sprintf("%d-%x", hashCacheFormat, sha256.Sum256([]byte(root)))
	c := &HashCache{path: filepath.Join(cacheDir, name)}
	if info, err := os.Stat(c.path); err != nil || info.Size() > maxHashCacheBytes {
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

// find returns the hashes of a file, or nil if the file must be read.
func (c *HashCache) find(f *TreeFile) *FileHashes {
	if c == nil {
		return f.Hashes
	}
	return c.loaded[f.Stamp]
}

// save replaces the cache with the hashes of l. It neither locks nor syncs the cache, because
// LoadHashCache rejects the result of concurrent or interrupted writes.
func (c *HashCache) save(l *LocalFiles) {
	if c == nil {
		return
	}
	m := l.manifest
	files := map[stampKey]*FileHashes{}
	isCurrent := true
	for file, f := range l.files {
		if f.Stamp == (stampKey{}) {
			continue
		}
		isCurrent = isCurrent && c.loaded[f.Stamp] != nil
		e := m.Entries[file]
		r := m.FileChunks(file)
		files[f.Stamp] = &FileHashes{e.spans, m.sums[r.From:r.To], l.checksums[r.From:r.To]}
	}
	if isCurrent {
		return
	}
	var body bytes.Buffer
	err := gob.NewEncoder(&body).Encode(files)
	if err != nil || sha256.Size+body.Len() > maxHashCacheBytes {
		return
	}
	sum := sha256.Sum256(body.Bytes())
	dir := filepath.Dir(c.path)
	_ = os.MkdirAll(dir, 0o700)
	c.remove() // ext4 would flush a file that is overwritten
	_ = os.WriteFile(c.path, append(sum[:], body.Bytes()...), filePerm)
	trimHashCaches(dir)
}

func (c *HashCache) remove() {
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
