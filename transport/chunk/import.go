package chunk

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
)

const (
	// importedFileMode is the mode of every imported file in the manifest. The mode on disk can
	// differ, because a reused file is a hard link to a stored file.
	importedFileMode fs.FileMode = 0o644
	// spaceCheckBytes is the amount of data that an import writes between two checks of the disk.
	spaceCheckBytes = 16 << 20
)

// Import assembles content in a directory, and then moves the files into the store. The caller
// writes the files that Reuse does not supply. An Import is safe for concurrent use until Commit.
type Import struct {
	store   *Store
	dir     string
	queue   string
	by      Uploader
	written atomic.Int64

	mu      sync.Mutex
	origins map[string]originKey // by ImportFile.Path
	linked  map[string]bool      // the paths that are hard links to stored files
}

// ImportFile is one file of an import.
type ImportFile struct {
	Path string // slash-separated and relative to the import's directory
	Size int64
	// Origin identifies the file's data, such as a checksum that the caller verifies before Commit.
	// A file without an origin is never reused.
	Origin string
}

// BeginImport starts an import that a user makes on behalf of a queue. The directory dir must be
// empty and on the store's file system, and the caller removes the directory afterwards. An import
// without a queue neither reuses nor records files.
func (s *Store) BeginImport(dir, queue string, by Uploader) *Import {
	return &Import{store: s, dir: dir, queue: queue, by: by, origins: map[string]originKey{}, linked: map[string]bool{}}
}

// Path returns the location on disk of a path in the import.
func (im *Import) Path(name string) string { return filepath.Join(im.dir, filepath.FromSlash(name)) }

// MakeRoom evicts idle content until size more bytes fit. The error wraps ErrNoSpace if they cannot.
func (im *Import) MakeRoom(size int64) error {
	im.store.spaceMu.Lock()
	defer im.store.spaceMu.Unlock()
	return im.store.ensureSpace(size, size)
}

// CountWritten counts n written bytes, and periodically restores the disk's reserve as MakeRoom
// does. The check stops a file of unknown size, and imports that compete for the same space.
func (im *Import) CountWritten(n int64) error {
	after := im.written.Add(n)
	if after/spaceCheckBytes == (after-n)/spaceCheckBytes {
		return nil
	}
	return im.MakeRoom(0)
}

// Commit moves the file or directory name into the store, and pins the content as Add does. Commit
// also records the origins of the files for later imports.
func (im *Import) Commit(ctx context.Context, name string) (*Manifest, error) {
	root, err := os.OpenRoot(im.dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	m, err := im.store.Add(ctx, Source{Root: root, Path: name, OwnerUID: -1, imported: im})
	if err != nil {
		return nil, err
	}
	_ = im.recordOrigins(m.digest) // without the record, the next import downloads the files again
	return m, nil
}

// fileMode returns the mode that a regular file of the source has in the content.
func (src *Source) fileMode(info fs.FileInfo) fs.FileMode {
	if src.imported != nil {
		return importedFileMode
	}
	return info.Mode().Perm()
}

// isStoredFile reports whether a path in the content is already a hard link to a stored file.
func (src *Source) isStoredFile(name string) bool {
	return src.imported != nil && src.imported.linked[name]
}
