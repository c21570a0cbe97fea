package checkpoint

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"syscall"
	"time"

	"llmos/agent/taskfs"
	"llmos/transport/chunk"
)

// maxScanEntries and maxScanDepth limit the number of entries and the depth of a directory scan.
const (
	maxScanEntries = 10_000
	maxScanDepth   = 64
)

// ScanDir returns the entries of dir under root, sorted by name. It returns no entries if dir does
// not exist. Symlinks within root are omitted. A symlink that leads out of root gets a
// RejectReason. If dir itself is such a symlink, the error wraps ErrRejected.
//
// If known is not nil, an entry is omitted while it has the fingerprint that known returns for its
// name. If that fingerprint has no Tree, the files under the entry are not examined.
func ScanDir(root chunk.Root, dir string, known func(name string) Fingerprint) ([]Entry, error) {
	names, err := chunk.ReadDirNames(root, dir, maxScanEntries)
	if err != nil {
		return nil, explainListError(root, dir, err)
	}
	var out []Entry
	for _, name := range names {
		var skip Fingerprint
		if known != nil {
			skip = known(name)
		}
		if s, ok := ScanEntry(root, path.Join(dir, name), skip); ok {
			out = append(out, s)
		}
	}
	return out, nil
}

// explainListError converts an error from listing a checkpoint directory. A missing directory is no error.
func explainListError(root chunk.Root, dir string, err error) error {
	switch {
	case err == nil, errors.Is(err, fs.ErrNotExist):
		return nil
	case chunk.IsSymlinkEscape(root, dir, err):
		return chunk.DetailedError{Kind: ErrRejected, Detail: fmt.Errorf("%s is a symbolic link that points outside the working directory", dir)}
	case errors.Is(err, taskfs.ErrHidden):
		return chunk.DetailedError{Kind: ErrRejected, Detail: err}
	case errors.Is(err, fs.ErrPermission):
		return chunk.DetailedError{Kind: ErrRejected, Detail: fmt.Errorf("no permission to read the directory %s; grant access with chmod u+rwx", dir)}
	case errors.Is(err, syscall.ENOTDIR):
		return chunk.DetailedError{Kind: ErrRejected, Detail: fmt.Errorf("%s is not a directory; set checkpoint.path to the directory in which the task saves checkpoints", dir)}
	}
	return fmt.Errorf("cannot scan the checkpoint directory: %w", err)
}

// ScanEntry inspects one entry. It returns false if the entry does not exist, should be omitted, or
// has the fingerprint skip.
func ScanEntry(root chunk.Root, name string, skip Fingerprint) (Entry, bool) {
	s := Entry{Name: path.Base(name)}
	info, err := root.Lstat(name)
	if err != nil {
		return s, false // the entry was removed
	}
	stat := info.Sys().(*syscall.Stat_t)
	s.IsDir, s.ChangeTime, s.WriteTime, s.Fingerprint.Top = info.IsDir(), time.Unix(stat.Ctim.Unix()), writeTime(stat), fingerprint(stat)
	switch {
	case s.Fingerprint == skip:
		return s, false
	case info.Mode()&fs.ModeSymlink != 0:
		s.RejectReason = "the checkpoint is a symbolic link that points outside the working directory"
		_, err := root.Stat(name)
		return s, chunk.IsSymlinkEscape(root, name, err)
	case info.Mode().IsRegular():
		s.Shape = Shape{Files: 1, Bytes: info.Size()}
		s.inspectFile(root, name)
		return s, true
	case !s.IsDir: // for example, a socket or FIFO
		s.RejectReason = "the checkpoint is not a regular file or a directory"
		return s, IsCheckpointName(s.Name)
	}
	if s.summarizeTree(root, name, maxScanEntries); s.Fingerprint == skip {
		return s, false
	}
	if !s.HasDoneMarker {
		s.inspectDir(root, name)
	}
	return s, true
}

// summarizeTree sets the fields of e that depend on the files under dir. It examines at most limit
// entries.
func (e *Entry) summarizeTree(root chunk.Root, dir string, limit int) {
	marker := path.Join(dir, doneMarker)
	var markedAt, lastFileWrite time.Time
	digest := sha256.New()
	walkTree(root, dir, limit, func(name string, stat *syscall.Stat_t) {
		_, _ = io.WriteString(digest, name+"\x00"+fingerprint(stat)) // a hash returns no errors
		written := writeTime(stat)
		if written.After(e.WriteTime) {
			e.WriteTime = written
		}
		if name == marker || stat.Mode&syscall.S_IFMT == syscall.S_IFDIR {
			return
		}
		e.Shape = Shape{Files: e.Shape.Files + 1, Bytes: e.Shape.Bytes + stat.Size}
		if written.After(lastFileWrite) {
			lastFileWrite = written
		}
		if changed := time.Unix(stat.Ctim.Unix()); e.OldestChange.IsZero() || changed.Before(e.OldestChange) {
			e.OldestChange = changed
		}
	})
	// Read the marker separately, because the walk can reach its limit first.
	if info, err := root.Lstat(marker); err == nil {
		stat := info.Sys().(*syscall.Stat_t)
		markedAt = time.Unix(stat.Ctim.Unix()) // the marker may have been renamed into place
		_, _ = io.WriteString(digest, fingerprint(stat))
	}
	e.HasDoneMarker = !markedAt.IsZero() && !lastFileWrite.After(markedAt)
	e.HasOldMarker = !markedAt.IsZero() && !e.HasDoneMarker
	e.Fingerprint.Tree = string(digest.Sum(nil))
}

// walkTree calls visit for name and for everything under name, without following symlinks. It stops
// after limit entries.
func walkTree(root chunk.Root, name string, limit int, visit func(name string, stat *syscall.Stat_t)) {
	var walk func(name string, depth int)
	walk = func(name string, depth int) {
		info, err := root.Lstat(name)
		if err != nil {
			return
		}
		limit--
		visit(name, info.Sys().(*syscall.Stat_t))
		if !info.IsDir() || depth == 0 || limit <= 0 {
			return
		}
		children, _ := chunk.ReadDirNames(root, name, limit) // storing the entry reports an unreadable directory
		for _, child := range children {
			if limit > 0 {
				walk(path.Join(name, child), depth-1)
			}
		}
	}
	walk(name, maxScanDepth)
}

// WatchForChanges returns a function that fails with ErrChanged if the entry at name differs from
// the snapshot s. Unlike a scan, the function covers every file of a very large directory.
func WatchForChanges(root chunk.Root, name string, s Entry) (verify func() error) {
	current := func(limit int) (e Entry) {
		if info, err := root.Lstat(name); err == nil {
			if e.Fingerprint.Top = fingerprint(info.Sys().(*syscall.Stat_t)); info.IsDir() {
				e.summarizeTree(root, name, limit)
			}
		}
		return e
	}
	want, limit := s.Fingerprint, maxScanEntries
	if s.Shape.Files > maxScanEntries/2 { // the scan may have reached its limit
		if whole := current(math.MaxInt32); current(limit).Fingerprint == want {
			want, limit = whole.Fingerprint, math.MaxInt32
		}
	}
	return func() error {
		if current(limit).Fingerprint != want {
			return fmt.Errorf("%w: %s was modified while llmos was copying it", ErrChanged, s.Name)
		}
		return nil
	}
}

// writeTime returns the time at which a file was last written. A program can set the mtime to any
// value, but a write is never later than the ctime.
func writeTime(stat *syscall.Stat_t) time.Time {
	return time.Unix(0, min(stat.Mtim.Nano(), stat.Ctim.Nano()))
}

// fingerprint returns a string that changes when a file is replaced or written, or gets another
// owner or mode. It omits the ctime, which changes with every hard link.
func fingerprint(stat *syscall.Stat_t) string {
	return fmt.Sprintf("%d.%d.%d.%d.%o;", stat.Ino, stat.Size, stat.Mtim.Nano(), stat.Uid, stat.Mode)
}

// TopFingerprint returns the Fingerprint.Top of an entry, or "" if the entry does not exist.
func TopFingerprint(root chunk.Root, name string) string {
	info, err := root.Lstat(name)
	if err != nil {
		return ""
	}
	return fingerprint(info.Sys().(*syscall.Stat_t))
}
