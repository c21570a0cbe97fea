package save

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskfs"
)

// This file keeps the files of an ended task's in-memory checkpoint directory that no usable step includes.
// The tmpfs directory is deleted with the task.

// memoryFile is a regular file in the checkpoint directory.
type memoryFile struct {
	name     string // relative to the checkpoint directory
	size     int64
	mode     fs.FileMode
	modified int64
}

// copyMemoryDirToDisk replaces the link to the tmpfs with a directory that has the files to keep. If there
// are none, it adds the link to saves. A restart must not wait for the copy of a large save, so such a save
// is kept only after a success.
func copyMemoryDirToDisk(ctx context.Context, task taskdir.Task, saves *savedPaths, outputs []string, succeeded bool) error {
	link := saves.memoryLink
	from, err := task.Open(filepath.Join(task.MemoryDir(), checkpoint.SavesDirName))
	if err != nil {
		return err
	}
	defer from.Close()
	files, bytes, err := listMemoryFiles(from, link, slices.Concat(saves.usable, outputs))
	if err != nil {
		return err
	}
	if !succeeded && bytes > maxBatchBytes {
		files = slices.DeleteFunc(files, func(f memoryFile) bool {
			_, hasStoredVersion := saves.tracker.Files[f.name]
			return hasStoredVersion || checkpoint.IsInSave(f.name)
		})
	}
	if len(files) == 0 {
		saves.all = append(saves.all, link) // the link is valid only for this task
		saves.usable = append(saves.usable, link)
		saves.restored = append(saves.restored, link)
		return nil
	}
	home, err := task.Open(exec.HomeDir(task.Site.TaskDir(task.Assignment.GetTask().GetId())))
	if err != nil {
		return err
	}
	defer home.Close()
	return replaceLink(ctx, from, files, home, link)
}

// listMemoryFiles returns the task's own files in the directory from, and their size. excluded has paths
// that start with shownAs.
func listMemoryFiles(from *taskfs.Dir, shownAs string, excluded []string) (files []memoryFile, bytes int64, err error) {
	slices.Sort(excluded)
	if slices.Contains(excluded, shownAs) {
		return nil, 0, nil
	}
	var owner uint32
	err = from.Walk(func(e *taskfs.Entry) error {
		name := path.Join(e.Dir, e.Name)
		if e.Depth == 0 {
			owner = e.Stat.Uid
			return nil
		}
		if _, isExcluded := slices.BinarySearch(excluded, path.Join(shownAs, name)); isExcluded || e.Depth > maxSearchDepth {
			return fs.SkipDir
		}
		if e.Stat.Mode&syscall.S_IFMT == syscall.S_IFREG && e.Stat.Uid == owner {
			files = append(files, memoryFile{name, e.Stat.Size, fs.FileMode(e.Stat.Mode).Perm(), e.Stat.Mtim.Nano()})
			bytes += e.Stat.Size
		}
		return nil
	})
	return files, bytes, err
}

// replaceLink copies files into a new directory that takes the place of link. After an error, the directory
// has the files that could be copied, which are the smallest.
func replaceLink(ctx context.Context, from *taskfs.Dir, files []memoryFile, home *taskfs.Dir, link string) (cause error) {
	tmp := path.Join(path.Dir(link), "."+strings.TrimPrefix(path.Base(link), ".")+".from-memory")
	if err := home.RemoveAll(tmp); err != nil {
		return err
	}
	if err := home.MkdirAll(tmp, 0o755); err != nil {
		return err
	}
	slices.SortFunc(files, func(a, b memoryFile) int { return cmp.Compare(a.size, b.size) })
	for _, f := range files {
		if err := ctx.Err(); err != nil { // the next agent process starts again
			return err
		}
		if err := copyMemoryFile(from, f, home, path.Join(tmp, f.name)); cause == nil {
			cause = err
		}
	}
	if err := home.RemoveAll(link); err != nil {
		return errors.Join(cause, err)
	}
	return errors.Join(cause, home.Rename(tmp, link))
}

func copyMemoryFile(from *taskfs.Dir, f memoryFile, home *taskfs.Dir, to string) error {
	if err := home.MkdirAll(path.Dir(to), 0o755); err != nil {
		return err
	}
	if err := taskdir.CopyFile(from, f.name, home, to, f.mode); err != nil {
		_ = home.RemoveAll(to) // a partial file would look like a result
		return err
	}
	return home.SetModified(to, f.modified)
}

// openLinkedMemoryDir opens the task's tmpfs directory, and returns the path of the link to it. The directory
// is nil if the task has deleted the link.
func openLinkedMemoryDir(task taskdir.Task, home *taskfs.Dir, checkpointDir string) (memory *taskfs.Dir, link string) {
	if link = findMemoryLink(task, home, checkpointDir); link != "" {
		memory, _ = task.Open(task.MemoryDir()) // a reboot empties the tmpfs
	}
	return memory, link
}

// findMemoryLink returns the path of the link to the tmpfs in the task's private directory, or "". The link
// is the checkpoint directory, unless the task has renamed that directory.
func findMemoryLink(task taskdir.Task, home *taskfs.Dir, checkpointDir string) string {
	memoryDir, _ := task.MemoryDirAndLink()
	if memoryDir == "" {
		return ""
	}
	target := filepath.Join(memoryDir, checkpoint.SavesDirName)
	isLink := func(name string) bool {
		found, _ := home.Readlink(name)
		return found == target
	}
	if isLink(checkpointDir) {
		return checkpointDir
	}
	var links []string
	_ = home.Walk(func(e *taskfs.Entry) error { // the function returns no error that ends the walk
		if e.Stat.Mode&syscall.S_IFMT == syscall.S_IFLNK && e.Stat.Size == int64(len(target)) && len(links) < maxBatchFiles {
			links = append(links, path.Join(e.Dir, e.Name))
		}
		if e.Depth >= maxSearchDepth {
			return fs.SkipDir
		}
		return nil
	})
	if at := slices.IndexFunc(links, isLink); at >= 0 {
		return links[at]
	}
	return ""
}
