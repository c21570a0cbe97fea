package checkpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"llmos/agent/taskfs"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file lists a checkpoint directory and divides it into entries.

// ErrTooManyFiles means that a checkpoint directory is too large to be recorded as a tree.
var ErrTooManyFiles = fmt.Errorf("the checkpoint directory has more than %d files, or is nested more than %d deep", savetree.MaxFiles, maxTreeDepth)

const maxTreeDepth = 48

// FileID changes when a file is replaced or written, or gets another owner or mode.
type FileID struct {
	Inode    uint64
	Size     int64
	Modified int64
	Mode     fs.FileMode
	UID      uint32
}

// hasSameData reports whether two IDs differ at most in their permissions.
func (id FileID) hasSameData(other FileID) bool {
	other.Mode = other.Mode.Type() | id.Mode&^fs.ModeType
	return id == other
}

// treeNode is a file, directory or link in a checkpoint directory.
type treeNode struct {
	path     string // relative to the checkpoint directory
	id       FileID
	written  int64 // see writeTime
	changed  int64 // ctime
	link     string
	problem  string // why the node cannot be stored
	children []*treeNode
}

func (n *treeNode) name() string { return path.Base(n.path) }
func (n *treeNode) isDir() bool  { return n.id.Mode.IsDir() }

// flatten appends n and everything below it to nodes, parents first.
func (n *treeNode) flatten(nodes []*treeNode) []*treeNode {
	nodes = append(nodes, n)
	for _, child := range n.children {
		nodes = child.flatten(nodes)
	}
	return nodes
}

func (n *treeNode) hasChild(match func(*treeNode) bool) bool {
	return slices.ContainsFunc(n.children, match)
}

// hasDescendant reports whether anything below n satisfies match.
func (n *treeNode) hasDescendant(match func(*treeNode) bool) bool {
	return n.hasChild(func(child *treeNode) bool { return match(child) || child.hasDescendant(match) })
}

// TreeDir is a task's checkpoint directory.
type TreeDir struct {
	Root chunk.Root
	Path string // relative to Root
	// Locate converts an absolute path as the task sees it to a path relative to the directory. It
	// may be nil.
	Locate func(name string) (rel string, inside bool)
}

func (d TreeDir) join(name string) string { return path.Join(d.Path, name) }

// treeWalker lists a TreeDir.
type treeWalker struct {
	TreeDir
	include     func(*treeNode) bool // false omits the node and everything below it
	limit, left int                  // numbers of files
}

// walk returns the node at name, or nil if there is none to record.
func (w *treeWalker) walk(name string, depth int) (*treeNode, error) {
	info, err := w.Root.Lstat(w.join(name))
	if err != nil || info.Mode()&(fs.ModeSocket|fs.ModeNamedPipe) != 0 {
		return nil, nil
	}
	n := &treeNode{path: name}
	if info.Mode()&fs.ModeSymlink != 0 {
		info = w.resolveLink(n, info)
	}
	n.setInfo(info)
	if !w.include(n) {
		return nil, nil
	}
	if w.left--; w.left < 0 || depth > maxTreeDepth {
		return nil, ErrTooManyFiles
	}
	if info.Mode()&(fs.ModeDevice|fs.ModeIrregular) != 0 {
		n.problem = name + " is not a regular file or a directory"
	}
	if !n.isDir() {
		return n, nil
	}
	err = w.walkChildren(n, depth)
	if errors.Is(err, fs.ErrPermission) {
		n.problem = "no permission to read " + name + "; grant access with chmod u+rX"
	} else if errors.Is(err, ErrTooManyFiles) {
		return nil, err
	}
	return n, nil
}

func (w *treeWalker) walkChildren(n *treeNode, depth int) error {
	names, err := chunk.ReadDirNames(w.Root, w.join(n.path), w.limit+1)
	if len(names) > w.limit {
		return ErrTooManyFiles
	}
	for _, name := range names {
		if name == taskfs.OutputStateDirName {
			continue
		}
		child, err := w.walk(path.Join(n.path, name), depth+1)
		if err != nil {
			return err
		}
		if child != nil {
			n.children = append(n.children, child)
		}
	}
	return err
}

func (n *treeNode) setInfo(info fs.FileInfo) {
	stat := info.Sys().(*syscall.Stat_t)
	n.id = FileID{Inode: stat.Ino, Size: stat.Size, Modified: stat.Mtim.Nano(), UID: stat.Uid}
	n.id.Mode = dirtree.StoredMode(info.Mode()) & (fs.ModePerm | fs.ModeDir | fs.ModeSymlink | savetree.DirBits)
	n.written = writeTime(stat).UnixNano()
	n.changed = stat.Ctim.Nano()
}

// resolveLink records the target of a link. A link to a file elsewhere in the working directory is
// recorded as that file, because the next attempt may not have the file. Any other link is only its text.
func (w *treeWalker) resolveLink(n *treeNode, info fs.FileInfo) fs.FileInfo {
	n.link, _ = w.Root.Readlink(w.join(n.path)) // a link that has just vanished is found at the next scan
	if path.IsAbs(n.link) && w.Locate != nil {
		if target, inside := w.Locate(n.link); inside {
			n.link, _ = filepath.Rel(path.Dir(n.path), target)
		}
	}
	if !n.linksOutside() {
		return info
	}
	target, err := w.Root.Stat(w.join(n.path))
	if err == nil && target.Mode().IsRegular() {
		n.link = ""
		return target
	}
	return info
}

// linksOutside reports whether n is a link whose text leads out of the checkpoint directory.
func (n *treeNode) linksOutside() bool {
	return path.IsAbs(n.link) || savetree.IsWithin(path.Join(path.Dir(n.path), n.link), "..")
}

// partitioner divides a tree into entries. A directory is either one entry, or a container whose
// children are divided further.
type partitioner struct {
	isEntry func(*treeNode) bool // the task marked the node as a save, now or earlier
	holds   func(dir string) bool
}

// entriesOf appends the entries below the container dir to entries.
func (p partitioner) entriesOf(dir *treeNode, entries []*treeNode) []*treeNode {
	for _, n := range dir.children {
		if len(n.children) > 0 && p.isContainer(n) {
			entries = p.entriesOf(n, entries)
		} else {
			entries = append(entries, n)
		}
	}
	return entries
}

func (p partitioner) isContainer(dir *treeNode) bool {
	name := dir.name()
	step := labelOfName(name)
	switch {
	case p.holds(dir.path):
		return true
	case p.isEntry(dir), dir.hasChild(isDoneMarker), savetree.HasTemporaryWord(name):
		return false
	case checkpointParentDirRE().MatchString(name), dir.hasChild(isCheckpointParent):
		return true
	case !dir.hasDescendant(func(n *treeNode) bool { return !n.isDir() && !isLogName(n.name()) }):
		return !isStepName(name) || dir.hasDescendant(func(n *treeNode) bool { return !n.isDir() })
	case isStepName(name): // epoch-1/step-100 and epoch-1/step-200
		return countOtherSteps(dir, step) > 1
	case hasFrameworkLayout(dir):
		return dir.hasChild(func(n *treeNode) bool { return n.isDir() && numberedDirRE().MatchString(n.name()) })
	case strings.HasPrefix(name, "."):
		return dir.hasDescendant(func(n *treeNode) bool { return textFileRE().MatchString(n.name()) }) && !hasStateFile(dir)
	case step == savetree.NoStep:
		return dir.changed <= dir.written // otherwise the directory was renamed into place
	}
	return !hasPayload(dir) || dir.hasDescendant(func(n *treeNode) bool {
		return isStepName(n.name()) && !isLogName(n.name()) && labelOfName(n.name()) != step || strings.HasPrefix(n.name(), "last.")
	})
}

func isDoneMarker(n *treeNode) bool { return n.name() == doneMarker }

func isCheckpointParent(n *treeNode) bool {
	return n.isDir() && checkpointParentDirRE().MatchString(n.name())
}

func hasStateFile(dir *treeNode) bool {
	return dir.hasDescendant(func(n *treeNode) bool { return stateFileRE().MatchString(n.name()) })
}

// hasPayload reports whether dir may hold training state. A directory of logs with their settings does not.
func hasPayload(dir *treeNode) bool {
	isLog := func(n *treeNode) bool { return !n.isDir() && isLogName(n.name()) }
	return hasStateFile(dir) || !dir.hasDescendant(isLog)
}

func countOtherSteps(dir *treeNode, own int64) int {
	steps := map[int64]bool{}
	for _, n := range dir.children {
		if step := labelOfName(n.name()); countsSavesRE().MatchString(n.name()) && !isLogName(n.name()) && step != own {
			steps[step] = true
		}
	}
	return len(steps)
}

func hasFrameworkLayout(dir *treeNode) bool {
	names := make([]string, len(dir.children))
	for i, n := range dir.children {
		names[i] = n.name()
	}
	return findLayout(dir.name(), names) >= 0
}
