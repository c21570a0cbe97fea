package inspectcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pkg/sftp"
)

// This file copies event files from a directory tree. An event file only grows, so a copy appends
// the new bytes, and TensorBoard continues where it stopped reading.

const maxSearchedDirs = 10_000 // per job

// skippedDirs lists large directories that contain no event files. Hidden directories are skipped too.
var skippedDirs = []string{"__pycache__", "node_modules", "site-packages"}

func isEventFile(name string) bool { return strings.Contains(path.Base(name), "tfevents") }

// eventSource reads a directory tree. Paths are relative and use slashes.
type eventSource struct {
	list func(dir string) ([]fs.FileInfo, error)
	open func(name string) (io.ReadSeekCloser, error)
}

func taskEventSource(c *sftp.Client) eventSource {
	return eventSource{list: c.ReadDir, open: func(name string) (io.ReadSeekCloser, error) { return c.Open(name) }}
}

func localEventSource(root string) eventSource {
	return eventSource{
		open: func(name string) (io.ReadSeekCloser, error) { return os.Open(filepath.Join(root, name)) },
		list: func(dir string) (infos []fs.FileInfo, err error) {
			entries, err := os.ReadDir(filepath.Join(root, dir))
			for _, e := range entries {
				if !e.IsDir() && !isEventFile(e.Name()) {
					continue
				}
				if info, err := e.Info(); err == nil {
					infos = append(infos, info)
				}
			}
			return infos, err
		},
	}
}

// copyEventFiles searches from breadth first, and updates the copies in dest. It follows no
// symbolic links.
func (m *eventMirror) copyEventFiles(ctx context.Context, from eventSource, dest string) error {
	dirs := []string{"."}
	for i := 0; i < len(dirs) && ctx.Err() == nil; i++ {
		if i == maxSearchedDirs {
			return fmt.Errorf("the search stopped after %d directories; write the event files near the top of the working directory", maxSearchedDirs)
		}
		entries, err := from.list(dirs[i])
		if err != nil && !isUnreadable(err) {
			return err
		}
		for _, e := range entries {
			name := path.Join(dirs[i], e.Name())
			local, err := filepath.Localize(name) // the task chooses the names
			switch {
			case err != nil || strings.HasPrefix(e.Name(), "."):
			case e.IsDir() && !slices.Contains(skippedDirs, e.Name()) && len(dirs) <= maxSearchedDirs:
				dirs = append(dirs, name)
			case e.Mode().IsRegular() && isEventFile(name):
				m.filesSeen++
				if err := appendNewBytes(from, name, e.Size(), filepath.Join(dest, local)); err != nil && !isUnreadable(err) {
					return err
				}
			}
		}
	}
	return ctx.Err()
}

// isUnreadable reports whether err affects only one file or directory.
func isUnreadable(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
}

// appendNewBytes extends the file dest to the first size bytes of the source file.
func appendNewBytes(from eventSource, name string, size int64, dest string) error {
	copied := int64(0)
	if info, err := os.Stat(dest); err == nil {
		copied = info.Size()
	}
	if copied >= size {
		return nil
	}
	src, err := from.open(name)
	if err != nil {
		return err
	}
	defer src.Close()
	if _, err := src.Seek(copied, io.SeekStart); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(dest), 0o700); err != nil {
		return err
	}
	out, err := os.OpenFile(dest, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, io.LimitReader(src, size-copied))
	return errors.Join(err, out.Close())
}
