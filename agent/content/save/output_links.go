package save

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// This file presents the targets of the symbolic links that lead out of an output as files of the
// output. It resolves a link as the task did, and reads only with the task's rights.

const (
	maxLinksInPath   = 40 // the kernel's limit
	maxLinksInOutput = 1 << 20
)

var errNotOnHost = errors.New("the target is in a container image or in another directory that ends with the task")

// linkedRoot is a chunk.Root for one output. A name is relative to the base directory of the output, and a
// path is absolute in the task's view of the file system.
type linkedRoot struct {
	base     *taskfs.Dir
	basePath string
	top      string // the name of the output
	topPath  string // the path of the output, without links
	taskDir  string
	mounts   []exec.Mount
	access   *taskfs.Access

	mu       sync.Mutex
	opened   map[string]*taskfs.Dir // by the target of the mount
	followed map[string]string      // the path that replaces a name
	kept     map[string]string      // the target of a link that stays a link
}

// openLinkedRoot returns the root for the output top under base. The caller must close the result before base.
func (res *Results) openLinkedRoot(a *pb.Assignment, base *taskfs.Dir, top string) (*linkedRoot, error) {
	site := res.manager.Site()
	r := &linkedRoot{base: base, top: top, taskDir: site.TaskDir(a.GetTask().GetId())}
	view, err := exec.ReadFileView(r.taskDir)
	if err != nil {
		return nil, fmt.Errorf("cannot read the task's spec: %v", err)
	}
	if r.access, err = site.FileAccess(a, view.Own...); err != nil {
		return nil, err
	}
	switch {
	case base.Name() == exec.HomeDir(r.taskDir) || base.Name() != site.Workdir(a):
		r.basePath = base.Name()
	case taskenv.RunsInContainer(a):
		r.basePath = path.Clean(a.GetRole().GetWorkdir())
	default:
		if r.basePath, _, err = base.Resolve("."); err != nil {
			return nil, err
		}
	}
	r.mounts = append(view.Mounts, exec.Mount{Source: base.Name(), Target: r.basePath})
	r.opened = map[string]*taskfs.Dir{r.basePath: base}
	r.followed = map[string]string{}
	r.kept = map[string]string{}
	if r.topPath, err = r.resolve(r.basePath, top); err != nil {
		r.Close()
		return nil, describeOutputError(top, err)
	}
	if r.topPath != path.Join(r.basePath, top) {
		r.followed[top] = r.topPath
	}
	return r, nil
}

// A missingOutputError indicates that a task has not created an output.
type missingOutputError string

func (e missingOutputError) Error() string {
	return string(e) + " does not exist in the working directory"
}

func describeOutputError(top string, err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return missingOutputError(top)
	}
	return fmt.Errorf("cannot read %s: %w", top, withoutPath(err))
}

func withoutPath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}

// Close closes the directories that links have led to.
func (r *linkedRoot) Close() {
	for _, dir := range r.opened {
		if dir != r.base {
			_ = dir.Close() // nothing was written
		}
	}
}

// Name implements chunk.Root.
func (r *linkedRoot) Name() string { return r.base.Name() }

// Lstat implements chunk.Root. It describes the target of a link that leads out of the output.
func (r *linkedRoot) Lstat(name string) (fs.FileInfo, error) {
	dir, rel, err := r.locate(name)
	if err != nil {
		return nil, err
	}
	info, err := dir.Lstat(rel)
	if err != nil || info.Mode()&fs.ModeSymlink == 0 {
		return info, err
	}
	isFollowed, err := r.examineLink(name)
	if err != nil {
		return nil, fmt.Errorf("cannot follow the symbolic link: %v; remove the link, or copy its target", withoutPath(err))
	}
	if isFollowed {
		return r.Stat(name)
	}
	return info, nil
}

// Stat implements chunk.Root.
func (r *linkedRoot) Stat(name string) (fs.FileInfo, error) {
	dir, rel, err := r.locate(name)
	if err != nil {
		return nil, err
	}
	return dir.Stat(rel)
}

// OpenFile implements chunk.Root.
func (r *linkedRoot) OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	dir, rel, err := r.locate(name)
	if err != nil {
		return nil, err
	}
	return dir.OpenFile(rel, flag, perm)
}

// Readlink implements chunk.Root for a link that Lstat has described.
func (r *linkedRoot) Readlink(name string) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if target, isKept := r.kept[name]; isKept {
		return target, nil
	}
	return "", syscall.EINVAL
}

// locate returns the directory that has a name, and the name within that directory.
func (r *linkedRoot) locate(name string) (*taskfs.Dir, string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.followed) == 0 {
		return r.base, name, nil
	}
	return r.openMount(r.pathOf(name))
}

// pathOf returns the path of a name whose parents Lstat has described. The caller must hold r.mu.
func (r *linkedRoot) pathOf(name string) string {
	for at := name; at != "." && at != "/"; at = path.Dir(at) {
		if target, isFollowed := r.followed[at]; isFollowed {
			return path.Join(target, name[len(at):])
		}
	}
	return path.Join(r.basePath, name)
}

// examineLink records a link as followed or kept.
func (r *linkedRoot) examineLink(name string) (isFollowed bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.followed)+len(r.kept) >= maxLinksInOutput {
		return false, fmt.Errorf("an output can have at most %d links", maxLinksInOutput)
	}
	text, err := r.readElement(r.pathOf(name))
	if err != nil {
		return false, err
	}
	if dirtree.IsInnerLink(strings.TrimPrefix(name, r.nearestCopy(name)+"/"), text) {
		r.kept[name] = text
		return false, nil
	}
	target, err := r.resolve(r.pathOf(path.Dir(name)), path.Base(name))
	if inner, isInner := cutDir(target, r.topPath); isInner { // the target need not exist
		r.kept[name], err = filepath.Rel(path.Dir(name), path.Join(r.top, inner))
		return false, err
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.ELOOP) { // there is nothing to copy
		r.kept[name] = text
		return false, nil
	}
	if err != nil {
		return false, err
	}
	for at := name; at != "." && at != "/"; {
		at = path.Dir(at)
		if _, isCycle := cutDir(r.pathOf(at), target); isCycle && len(at) >= len(r.top) {
			r.kept[name] = text // a copy would contain the link
			return false, nil
		}
	}
	r.followed[name] = target
	return true, nil
}

// nearestCopy returns the closest parent of name that is the output or a followed link. The caller must hold r.mu.
func (r *linkedRoot) nearestCopy(name string) string {
	dir := path.Dir(name)
	for dir != r.top && dir != "." && r.followed[dir] == "" {
		dir = path.Dir(dir)
	}
	return dir
}

// resolve returns the path of name in the directory dir, without links. After an error, the path ends with the
// unresolved elements. The caller must have exclusive use of r.
func (r *linkedRoot) resolve(dir, name string) (string, error) {
	links := 0
	for rest := strings.Split(name, "/"); len(rest) > 0; {
		next := path.Join(dir, rest[0])
		rest = rest[1:]
		target, err := r.readElement(next)
		if target != "" {
			links++
		}
		if links > maxLinksInPath {
			err = syscall.ELOOP
		}
		switch {
		case err != nil:
			return path.Join(next, path.Join(rest...)), err
		case target == "":
			dir = next
			continue
		case path.IsAbs(target):
			dir = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return dir, nil
}

// readElement returns the target of the link at a path, or "" for another file.
func (r *linkedRoot) readElement(at string) (string, error) {
	for _, m := range r.mounts {
		if _, leadsToMount := cutDir(m.Target, at); leadsToMount { // the task can pass through the agent's directories
			return "", nil
		}
	}
	dir, rel, err := r.openMount(at)
	if err != nil {
		return "", err
	}
	info, err := dir.Lstat(rel)
	if err != nil || info.Mode()&fs.ModeSymlink == 0 {
		return "", err
	}
	return dir.Readlink(rel)
}

// openMount returns the directory of the mount that has a path, and the name within that directory.
func (r *linkedRoot) openMount(at string) (dir *taskfs.Dir, rel string, err error) {
	var mount exec.Mount
	for _, m := range r.mounts {
		if below, ok := cutDir(at, m.Target); ok && len(m.Target) >= len(mount.Target) {
			mount = m
			rel = below
		}
	}
	if mount.Source == "" {
		return nil, "", errNotOnHost
	}
	if dir = r.opened[mount.Target]; dir != nil {
		return dir, rel, nil
	}
	if dir, err = r.openSource(mount); err != nil {
		return nil, "", err
	}
	r.opened[mount.Target] = dir
	return dir, rel, nil
}

func (r *linkedRoot) openSource(m exec.Mount) (*taskfs.Dir, error) {
	for _, trusted := range []string{r.taskDir, m.AllowedDir} {
		if rel, ok := cutDir(m.Source, trusted); ok && trusted != "" {
			return r.access.OpenBeneath(trusted, rel)
		}
	}
	return r.access.OpenBeneath(m.Source, ".")
}

// cutDir returns the relative form of a clean path that is at or below dir.
func cutDir(at, dir string) (rel string, isWithin bool) {
	if at == dir {
		return ".", true
	}
	rel, isWithin = strings.CutPrefix(at, strings.TrimSuffix(dir, "/")+"/")
	return cmp.Or(rel, "."), isWithin
}
