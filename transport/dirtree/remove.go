package dirtree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"llmos/proto/util/lazyregexp"
)

// This file deletes the entries that an update replaces. It follows no symbolic links and keeps mount points.

// hasUnixModes reports whether local files have permission bits that can match those of content.
const hasUnixModes = runtime.GOOS != "windows"

var temporaryNamePattern = lazyregexp.New(`^\.llmos-[0-9a-f]{16}$`)

// TemporaryName returns a reserved name for the unfinished form of the file or directory name.
func TemporaryName(name string) string { return fmt.Sprintf(".llmos-%016x", hashPath(name)) }

// IsTemporaryName reports whether name has the form of a result of TemporaryName.
func IsTemporaryName(name string) bool {
	return name[0] == '.' && temporaryNamePattern().MatchString(name)
}

// WithWritableDir calls change while the owner has full access to dir.
func WithWritableDir(dir string, change func() error) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	// The chmod fails for another user's directory, which may be writable nevertheless.
	if info.Mode().Perm()&0o700 == 0o700 || os.Chmod(dir, info.Mode()|0o700) != nil {
		return change()
	}
	return errors.Join(change(), os.Chmod(dir, info.Mode()))
}

// deleteUnlisted removes the paths below top that entries lacks.
func deleteUnlisted(top string, entries []Entry) error {
	isDir := make(map[string]bool, len(entries))
	for _, e := range entries {
		isDir[localNameKey(e.Path)] = e.Mode.IsDir()
	}
	for dirs := []string{"."}; len(dirs) > 0; dirs = dirs[1:] {
		existing, err := os.ReadDir(filepath.Join(top, dirs[0]))
		for i := 0; i < len(existing) && err == nil; i++ {
			name := joinPath(dirs[0], existing[i].Name())
			if wantsDir, isListed := isDir[localNameKey(name)]; !isListed {
				err = removeTree(filepath.Join(top, name))
			} else if wantsDir && existing[i].IsDir() {
				dirs = append(dirs, name)
			}
		}
		if err != nil {
			return fmt.Errorf("cannot delete the other files: %w", err)
		}
	}
	return nil
}

// removeTree removes path recursively, if it exists.
func removeTree(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// The final "." resolves a parent that is a symbolic link.
	return removeWithinMount(path, mountID(filepath.Dir(path)+"/."))
}

// removeWithinMount removes path recursively, skipping directories that are not on the given mount.
func removeWithinMount(path string, mount uint64) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if info.IsDir() {
		if mountID(path) != mount {
			return nil
		}
		err := WithWritableDir(path, func() error {
			entries, err := os.ReadDir(path)
			for _, e := range entries {
				err = errors.Join(err, removeWithinMount(filepath.Join(path, e.Name()), mount))
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	// The directory contains a mount point.
	if err = os.Remove(path); errors.Is(err, syscall.ENOTEMPTY) {
		return nil
	}
	return err
}
