package project

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// This file has the rules for a snapshot that a task takes of its own private directory.

// homeFilePatterns match the files that shells and editors create in a home directory.
var homeFilePatterns = parsePatterns(".*_history\n.lesshst\n.viminfo\n.wget-hsts\n.gitconfig\n.Xauthority\n.sudo_as_admin_successful", 0, false)

// TaskDir is the private directory of the task in which the CLI runs. A nil *TaskDir contains nothing.
type TaskDir struct {
	Root string
	// IsBelowHome is true in a workspace, where programs keep their state outside Root.
	IsBelowHome bool

	views     []fs.FileInfo // the directory at each of its paths
	installed map[string]*pb.InstalledFile
	results   []string
}

// NewTaskDir returns the directory that the agent has described, or nil if this process cannot see it.
func NewTaskDir(described *pb.TaskWorkdir) *TaskDir {
	t := &TaskDir{installed: map[string]*pb.InstalledFile{}, results: described.GetResultPaths()}
	for _, dir := range slices.Backward(described.GetPaths()) {
		if info, err := os.Stat(dir); err == nil {
			t.Root = dir
			t.views = append(t.views, info)
		}
	}
	if t.Root == "" {
		return nil
	}
	for _, f := range described.Files {
		t.installed[f.Path] = f
	}
	return t
}

// rootOf returns the parent of the real path dir that is the task's directory, or "".
func (t *TaskDir) rootOf(dir string) string {
	for ; t != nil; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err == nil && slices.ContainsFunc(t.views, func(view fs.FileInfo) bool { return os.SameFile(view, info) }) {
			return dir
		}
		if dir == filepath.Dir(dir) {
			break
		}
	}
	return ""
}

// Locate returns the slash-separated path of dir in the task's directory, if dir is inside.
func (t *TaskDir) Locate(dir string) (name string, inside bool) {
	if t == nil || dir == "" {
		return "", false
	}
	dir = realPath(dir)
	root := t.rootOf(dir)
	if root == "" {
		return "", false
	}
	return relativeName(root, dir), true
}

// IsInstalled reports whether a path came with the task's code.
func (t *TaskDir) IsInstalled(name string) bool { return t != nil && t.installed[name] != nil }

// ignores reports whether a path has the task's checkpoints or outputs, or the state of programs that use
// the directory as HOME.
func (t *TaskDir) ignores(name string, isDir bool) bool {
	switch {
	case t == nil:
		return false
	case slices.Contains(t.results, name):
		return true
	case t.IsBelowHome || strings.Contains(name, "/") || t.IsInstalled(name):
		return false
	case isDir:
		return strings.HasPrefix(name, ".")
	}
	return excludes(homeFilePatterns, []string{name}, false)
}

// Changes returns the paths that the task has created, changed or deleted. s is a snapshot of t.Root.
func (t *TaskDir) Changes(s *Snapshot) (names []string) {
	for _, e := range s.Listing.Entries[1:] {
		if !t.isUnchanged(e.Path) {
			names = append(names, e.Path)
		}
	}
	for name := range t.installed {
		if _, err := os.Lstat(filepath.Join(t.Root, name)); err != nil {
			names = append(names, name)
		}
	}
	return names
}

func (t *TaskDir) isUnchanged(name string) bool {
	const directoryType = 0o040000 // S_IFDIR
	was := t.installed[name]
	info, err := os.Lstat(filepath.Join(t.Root, name))
	switch {
	case was == nil || err != nil:
		return false
	case info.IsDir(): // the time changes with every ignored file
		return was.Mode&directoryType != 0
	}
	hasSameContent := info.Size() == was.SizeBytes && info.ModTime().UnixNano() == was.ModifiedNs && inodeOf(info) == was.Inode
	return hasSameContent && info.Mode().Perm() == fs.FileMode(was.Mode).Perm()
}

// InstalledFilter returns a function that reports whether a path in dir came with the task's code.
func (t *TaskDir) InstalledFilter(dir string) func(name string) bool {
	prefix, inside := t.Locate(dir)
	return func(name string) bool { return !inside || t.IsInstalled(path.Join(prefix, name)) }
}
