package chunk

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// This file lets tasks that cannot link the store's own files link one copy of those files.

// sharedCopiesDir holds one link to each shared copy. The copies are not synced, so OpenStore deletes
// the directory. The links of running tasks are not affected.
const sharedCopiesDir = "shared"

// SharedCopy describes a copy of a file. All callers with an equal description get the same copy.
type SharedCopy struct {
	Scope    string // identifies the tasks that may see each other's changes to the file
	Name     string // keeps identical files apart that a task expects to be separate
	Sum      [sha256.Size]byte
	Size     int64
	Mode     fs.FileMode
	UID, GID int       // negative leaves the store's user as the owner
	Modified time.Time // a copy with another modification time has been changed, and is replaced
}

func (c SharedCopy) fileName() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %x %o %d %d %d", c.Name, c.Sum, c.Mode, c.UID, c.GID, c.Modified.UnixNano()))
	return scopePrefix(c.Scope) + hex.EncodeToString(sum[:])
}

func scopePrefix(scope string) string { return fmt.Sprintf("%x-", sha256.Sum256([]byte(scope))) }

// LinkSharedCopy creates dst as a hard link to the copy c. If the store has no unchanged copy, it calls
// write to fill the new, empty file. dst must be in a directory that only the store's user can enter.
func (s *Store) LinkSharedCopy(ctx context.Context, c SharedCopy, dst string, write func(*os.File) error) error {
	name := c.fileName()
	unlock, err := s.copyLocks.Lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	shared := filepath.Join(s.dir, sharedCopiesDir, name)
	if c.isUnchanged(shared) && os.Link(shared, dst) == nil {
		return nil
	}
	f, err := os.OpenFile(dst, os.O_RDWR|os.O_CREATE|os.O_EXCL, filePerm)
	if err != nil {
		return WrapNoSpace(err)
	}
	// Without the link, for example on another file system, the next caller makes its own copy. The copy
	// counts toward SharedCopyBytes while it is written.
	_ = os.MkdirAll(filepath.Dir(shared), 0o700)
	_ = os.Remove(shared)
	_ = os.Link(dst, shared)
	err = write(f)
	if err = errors.Join(err, f.Close()); err == nil {
		err = c.setAttributes(dst)
	}
	if err != nil {
		_ = os.Remove(shared)
		_ = os.Remove(dst)
	}
	return WrapNoSpace(err)
}

func (c SharedCopy) isUnchanged(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Size() == c.Size && info.Mode() == c.Mode && info.ModTime().Equal(c.Modified)
}

func (c SharedCopy) setAttributes(path string) error {
	if err := os.Chmod(path, c.Mode); err != nil {
		return err
	}
	if c.UID >= 0 {
		if err := os.Lchown(path, c.UID, c.GID); err != nil {
			return err
		}
	}
	return os.Chtimes(path, time.Time{}, c.Modified)
}

// RemoveUnusedCopies deletes the shared copies that no task links.
func (s *Store) RemoveUnusedCopies() {
	dir := filepath.Join(s.dir, sharedCopiesDir)
	entries, _ := os.ReadDir(dir) // the directory exists only after the first copy
	for _, e := range entries {
		unlock, _ := s.copyLocks.TryLock(e.Name())
		if unlock == nil {
			continue
		}
		if info, err := e.Info(); err == nil && !HasOtherLinks(info) {
			_ = os.Remove(filepath.Join(dir, e.Name())) // the next call tries again
		}
		unlock()
	}
}

// SharedCopyBytes returns the total size of the shared copies in a scope.
func (s *Store) SharedCopyBytes(scope string) (size int64) {
	prefix := scopePrefix(scope)
	entries, _ := os.ReadDir(filepath.Join(s.dir, sharedCopiesDir)) // the directory exists only after the first copy
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
	}
	return size
}

// AllocateCopy gives out, a new file on the store's disk, the size and the space for a copy of a file of
// m. It evicts content if necessary. The error wraps ErrNoSpace if the copy does not fit.
func (s *Store) AllocateCopy(out *os.File, m *Manifest, file int) error {
	return WrapNoSpace(s.allocateOutsideStore(m.fileDiskUsage(file), func() error { return m.AllocateFile(out, file) }))
}

// AvailableBytes returns the disk space that new content or copies can use, after eviction.
func (s *Store) AvailableBytes() int64 {
	free, _ := s.diskSpace()
	u := s.Usage()
	return free - s.Reserve + u.Bytes - u.Pinned
}
