// Package atomicfile replaces files so that a reader sees either the old or the new content.
package atomicfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

const (
	tempFileMode = 0o600 // the mode that os.CreateTemp uses
	// A longer name is left out of the temporary file's name, which must fit in 255 bytes.
	maxNameBytes = 240
)

// Write replaces the file at path so that a power loss leaves either the old or the new content. It
// writes and syncs a temporary file in the same directory, renames the file and syncs the directory.
func Write(path string, data []byte, mode fs.FileMode) error {
	return replace(path, mode, true, writeBytes(data))
}

// WriteFunc is like Write, but calls write to produce the content.
func WriteFunc(path string, mode fs.FileMode, write func(io.Writer) error) error {
	return replace(path, mode, true, write)
}

// WriteUnsynced is like Write, but does not sync. A power loss can leave the file empty or zeroed.
func WriteUnsynced(path string, data []byte, mode fs.FileMode) error {
	return replace(path, mode, false, writeBytes(data))
}

func writeBytes(data []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

func replace(path string, mode fs.FileMode, durable bool, write func(io.Writer) error) (err error) {
	dir := filepath.Dir(path)
	name := filepath.Base(path)
	if len(name) > maxNameBytes {
		name = "new"
	}
	f, err := os.CreateTemp(dir, "."+name+".*")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	defer func() {
		if err != nil {
			_ = f.Close()
			_ = os.Remove(f.Name())
		}
	}()
	if mode != tempFileMode {
		if err = f.Chmod(mode); err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
	}
	if err = write(f); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if durable {
		if err = f.Sync(); err != nil {
			return fmt.Errorf("sync %s: %w", path, err)
		}
	}
	if err = f.Close(); err != nil {
		return fmt.Errorf("close %s: %w", path, err)
	}
	if err = os.Rename(f.Name(), path); err != nil {
		return fmt.Errorf("replace %s: %w", path, err)
	}
	if !durable {
		return nil
	}
	return SyncDir(dir)
}

// SyncDir calls fsync on a directory, which makes created, renamed and removed entries durable.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil // Windows cannot flush a directory, and NTFS journals directory changes
	}
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	if err := d.Sync(); err != nil {
		_ = d.Close()
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	return d.Close()
}

// MkdirAllSynced is like os.MkdirAll, but also syncs the parent of each directory that it creates.
func MkdirAllSynced(path string, mode fs.FileMode) error {
	var parents []string
	for dir := filepath.Clean(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		parents = append(parents, filepath.Dir(dir))
	}
	if err := os.MkdirAll(path, mode); err != nil {
		return err
	}
	for _, parent := range parents {
		// A parent can be writable but unreadable, and then cannot be opened for a sync.
		if err := SyncDir(parent); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}
