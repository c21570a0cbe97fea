// Package codecopy manages a task's writable copy of uploaded code. Install puts the copy into the
// task's working directory. After the task has finished, KeepWrittenFiles deletes the files that the
// task did not change, so that only its results use disk space.
package codecopy

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
)

// indexFile is the file in a task directory that lists the installed files. The task cannot write it.
const indexFile = "code.index"

// index describes the working directory as the task first saw it.
type index struct {
	Files map[string]fileState // by slash-separated path; includes directories and links
	// The directory with the checkpoints that llmos stores by itself, or "".
	CheckpointDir string
}

type fileState struct{ Size, ModifiedNS int64 }

func stateOf(info fs.FileInfo) fileState { return fileState{info.Size(), info.ModTime().UnixNano()} }

// Install moves the staged file, or the entries of the staged directory, into the working directory
// of the task in taskDir. The task must not have started. An existing entry, such as the link to an
// in-memory checkpoint directory, takes precedence.
func Install(taskDir, staged string, hasCheckpointDir bool) error {
	home := exec.HomeDir(taskDir)
	if err := os.Mkdir(home, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	from, names := filepath.Dir(staged), []string{filepath.Base(staged)}
	if entries, err := os.ReadDir(staged); err == nil {
		from, names = staged, nil
		for _, e := range entries {
			names = append(names, e.Name())
		}
	}
	for _, name := range names {
		if _, err := os.Lstat(filepath.Join(home, name)); err == nil {
			continue
		}
		if err := os.Rename(filepath.Join(from, name), filepath.Join(home, name)); err != nil {
			return err
		}
	}
	x := index{Files: map[string]fileState{}}
	if hasCheckpointDir {
		x.CheckpointDir = filepath.Base(exec.DefaultCheckpointDir(taskDir))
	}
	err := fs.WalkDir(os.DirFS(home), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil {
			x.Files[name] = stateOf(info)
		}
		return err
	})
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(taskDir, indexFile), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(gob.NewEncoder(f).Encode(x), f.Close())
}

// cleaning keeps a download from reading a directory while the task's retirement cleans it.
var cleaning sync.Mutex

// KeepWrittenFiles reduces the working directory of the finished task in taskDir to the files that
// the task created or changed, and retains the directory if any file is left. It does nothing for a
// task without uploaded code, or when it is called again. After an error, the directory is retained.
func KeepWrittenFiles(taskDir string) error {
	indexPath := filepath.Join(taskDir, indexFile)
	if _, err := os.Stat(indexPath); err != nil {
		return nil
	}
	cleaning.Lock()
	defer cleaning.Unlock()
	f, err := os.Open(indexPath)
	if err != nil {
		return nil // a concurrent call has finished
	}
	defer f.Close()
	c := cleaner{keepAll: exec.IsWorkdirRetained(taskDir, time.Now())}
	kept := true
	if err = errors.Join(gob.NewDecoder(f).Decode(&c.index), procfs.CheckNoMountsUnder(taskDir)); err == nil {
		if c.root, err = os.OpenRoot(exec.HomeDir(taskDir)); err == nil {
			kept, err = c.cleanDir(".", maxDepth)
			c.root.Close()
		}
	}
	if kept || err != nil {
		err = errors.Join(err, exec.RetainWrittenFiles(taskDir))
	}
	if err = errors.Join(err, os.Remove(indexPath)); err != nil {
		return fmt.Errorf("cannot separate the task's files from its code: %w", err)
	}
	return nil
}

// maxDepth limits the recursion of cleanDir. Deeper directories are kept whole.
const maxDepth = 64

type cleaner struct {
	index   index
	root    *os.Root
	keepAll bool // the directory contains a result that could not be stored, in an unknown place
}

// cleanDir deletes the entries of dir that are not results, and reports whether any entry is left.
func (c *cleaner) cleanDir(dir string, depth int) (kept bool, err error) {
	d, err := c.root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return true, err
	}
	names, err := d.Readdirnames(-1)
	d.Close()
	for _, name := range names {
		entryKept, entryErr := c.cleanEntry(path.Join(dir, name), depth)
		if kept = kept || entryKept; err == nil {
			err = entryErr
		}
	}
	return kept, err
}

func (c *cleaner) cleanEntry(name string, depth int) (kept bool, err error) {
	info, err := c.root.Lstat(name)
	if err != nil {
		return true, err
	}
	installed, wasInstalled := c.index.Files[name]
	// The working directory is also HOME, so programs create hidden directories for their caches there.
	isCache := !wasInstalled && strings.HasPrefix(name, ".") && !strings.Contains(name, "/") || path.Base(name) == "__pycache__"
	switch {
	case !c.keepAll && (isCache || name == c.index.CheckpointDir && !wasInstalled):
		return false, c.root.RemoveAll(name)
	case info.IsDir() && depth == 0:
		return true, nil
	case info.IsDir():
		if kept, err = c.cleanDir(name, depth-1); kept || err != nil {
			return true, err
		}
	case wasInstalled && stateOf(info) == installed:
	case info.Mode().IsRegular(), c.keepAll:
		return true, nil
	}
	return false, c.root.Remove(name)
}
