package chunk

import (
	"path/filepath"
	"sync"
	"sync/atomic"
)

// spaceCheckBytes is the amount of data that an import writes between two checks of the disk.
const spaceCheckBytes = 16 << 20

// Import assembles content in a directory, which dirtree.SaveImport then moves into the store. The
// caller writes the files that Reuse does not supply. An Import is safe for concurrent use until then.
type Import struct {
	store   *Store
	dir     string
	queue   string
	by      Uploader
	written atomic.Int64

	mu      sync.Mutex
	origins map[string]originKey // by ImportFile.Path
}

// ImportFile is one file of an import.
type ImportFile struct {
	Path string // slash-separated and relative to the import's directory
	Size int64
	// Origin identifies the file's data, such as a checksum that the caller verifies.
	// A file without an origin is never reused.
	Origin string
}

// BeginImport starts an import that a user makes on behalf of a queue. The directory dir must be
// empty and on the store's file system, and the caller removes the directory afterwards. An import
// without a queue neither reuses nor records files.
func (s *Store) BeginImport(dir, queue string, by Uploader) *Import {
	return &Import{store: s, dir: dir, queue: queue, by: by, origins: map[string]originKey{}}
}

// Path returns the location on disk of a path in the import.
func (im *Import) Path(name string) string { return filepath.Join(im.dir, filepath.FromSlash(name)) }

// MakeRoom evicts idle content until size more bytes fit. The error wraps ErrNoSpace if they cannot.
func (im *Import) MakeRoom(size int64) error { return im.store.MakeRoomForContent(size) }

// CountWritten counts n written bytes, and periodically restores the disk's reserve as MakeRoom
// does. The check stops a file of unknown size, and imports that compete for the same space.
func (im *Import) CountWritten(n int64) error {
	after := im.written.Add(n)
	if after/spaceCheckBytes == (after-n)/spaceCheckBytes {
		return nil
	}
	return im.MakeRoom(0)
}
