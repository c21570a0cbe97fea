// Package codecopy manages a task's private working directory. Install puts a writable copy of
// uploaded code there, and Restore adds the files of an earlier task. Scan finds the files that the
// task has written. After the task has finished, KeepWrittenFiles recycles or deletes all other files.
package codecopy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/ondemand"
)

// Install moves the entries of the staged directory into the working directory
// of the task in taskDir. The task must not have started. An existing entry, such as the link to an
// in-memory checkpoint directory, takes precedence.
func Install(taskDir, staged string, hasCheckpointDir bool) error {
	home := exec.HomeDir(taskDir)
	if err := os.Mkdir(home, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	entries, err := os.ReadDir(staged)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, err := os.Lstat(filepath.Join(home, e.Name())); err == nil {
			continue
		}
		if err := os.Rename(filepath.Join(staged, e.Name()), filepath.Join(home, e.Name())); err != nil {
			return err
		}
	}
	x, newestChange, err := indexDir(home)
	if err != nil {
		return err
	}
	if hasCheckpointDir {
		x.CheckpointDir = filepath.Base(exec.DefaultCheckpointDir(taskDir))
	}
	if !awaitLaterChangeTime(RecycledCodeLink(taskDir), newestChange) {
		x.ChangedNS = nil
	}
	return writeIndex(taskDir, x)
}

// cleaning keeps a download from reading a directory while the task's retirement cleans it.
var cleaning sync.Mutex

// KeepWrittenFiles reduces the working directory of the finished task in taskDir to the files that
// the task created or changed, and retains the directory if any file is left. It does nothing for a
// directory that is not tracked, or when it is called again. After an error, the directory is retained.
func KeepWrittenFiles(taskDir string) error {
	if !IsTracked(taskDir) {
		return nil
	}
	cleaning.Lock()
	defer cleaning.Unlock()
	x, err := readIndex(taskDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a concurrent call has finished
	}
	c := cleaner{index: x, keepAll: exec.IsWorkdirRetained(taskDir)}
	kept := true
	if err = errors.Join(err, procfs.CheckNoMountsUnder(taskDir)); err == nil {
		if c.root, err = openFinishedHome(taskDir); err == nil {
			c.recycler = newRecycler(taskDir, &c.index)
			kept, err = c.cleanDir(".", maxDepth)
			c.recycler.finish(taskDir)
			c.root.Close()
		}
	}
	if kept || err != nil {
		err = errors.Join(err, exec.RetainWrittenFiles(taskDir, c.index.Scratch))
	}
	if err = errors.Join(err, os.Remove(filepath.Join(taskDir, indexFile))); err != nil {
		return fmt.Errorf("cannot separate the task's files from its code: %w", err)
	}
	return nil
}

// openFinishedHome opens the working directory of a finished task, after its mount has ended.
func openFinishedHome(taskDir string) (*os.Root, error) {
	if err := (ondemand.Mount{TaskDir: taskDir}).Remove(); err != nil {
		return nil, err
	}
	return os.OpenRoot(exec.HomeDir(taskDir))
}

// DropSaves deletes the given saves of an ended task, because a usable step now includes them. It ends
// the retention of the working directory if no other file is left.
func DropSaves(taskDir string, saves []string) error {
	cleaning.Lock()
	defer cleaning.Unlock()
	if IsTracked(taskDir) { // KeepWrittenFiles has not run yet
		return updateIndex(taskDir, func(x *index) { x.Stored = sortedCopy(slices.Concat(x.Stored, saves)) })
	}
	if !exec.RetainsOnlyWrittenFiles(taskDir) {
		return nil
	}
	home, err := openFinishedHome(taskDir)
	if err != nil {
		return err
	}
	defer home.Close()
	for _, name := range saves {
		if err := home.RemoveAll(name); err != nil {
			return err
		}
		for dir := path.Dir(name); dir != "." && home.Remove(dir) == nil; { // fails unless dir is empty
			dir = path.Dir(dir)
		}
	}
	left, err := Scan(context.Background(), taskDir, nil)
	if err != nil {
		return err
	}
	defer left.Close()
	if left.IsEmpty() && len(left.Unreadable()) == 0 {
		return exec.ReleaseWorkdir(taskDir)
	}
	return nil
}

// maxDepth limits the recursion of cleanDir. Deeper directories are kept whole.
const maxDepth = 64

type cleaner struct {
	index    index
	root     *os.Root
	recycler *recycler
	keepAll  bool // the directory contains a result that could not be stored, in an unknown place
}

// cleanDir deletes the entries of dir that are not results, and reports whether a file is left. Links and
// empty directories alone are no reason to keep a working directory.
func (c *cleaner) cleanDir(dir string, depth int) (kept bool, err error) {
	d, err := c.root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return true, err
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	defer func() {
		if _, isInstalled := c.index.Files[dir]; isInstalled || len(names) > 0 {
			_ = c.root.Remove(dir) // fails unless the directory has become empty
		}
	}()
	for _, name := range names {
		entryKept, entryErr := c.cleanEntry(d, path.Join(dir, name), depth)
		if kept = kept || entryKept; err == nil {
			err = entryErr
		}
	}
	return kept, err
}

func (c *cleaner) cleanEntry(dir *os.File, name string, depth int) (kept bool, err error) {
	info, err := c.root.Lstat(name)
	if err != nil {
		return true, err
	}
	switch {
	case !c.keepAll && c.index.isNoResult(name):
		return false, c.root.RemoveAll(name)
	case info.IsDir() && depth == 0:
		return true, nil
	case info.IsDir():
		return c.cleanDir(name, depth-1)
	case c.index.isUnchanged(name, stateOf(info), identityOf(info)):
		if info.Mode().IsRegular() && c.recycler.take(dir, name) {
			return false, nil
		}
		return false, c.root.RemoveAll(name) // a failed move can have deleted the file
	case info.Mode().IsRegular(), c.keepAll:
		return true, nil
	case info.Mode()&fs.ModeSymlink != 0:
		return false, nil
	}
	return false, c.root.Remove(name)
}
