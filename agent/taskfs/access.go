// Package taskfs gives the agent access to the paths that a job names, with no more rights than the
// job's task has.
//
// Every operation has the file permissions of the task's Unix user. Tasks often share a user, so
// every operation also rejects the directories in which the node keeps the files of other tasks.
// The package resolves symbolic links itself, opens the directory that contains the last element of
// a path, and checks the real location of that descriptor. The operation then uses the descriptor,
// so replacing a directory after the check has no effect.
//
// No name is looked up in a hidden directory, so a result never depends on what the directory
// contains. No operation waits for a named pipe, a device or a file lease.
package taskfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrHidden is the error for a path in a hidden directory or in procfs. It matches
// fs.ErrPermission.
var ErrHidden error = hiddenError{}

type hiddenError struct{}

func (hiddenError) Error() string {
	return "the path leads to files of the agent or of other tasks; use a path outside the agent's directories and /proc"
}

func (hiddenError) Is(target error) bool { return target == fs.ErrPermission }

// Access describes the files that one task may use. It is safe for concurrent use.
type Access struct {
	user        *syscall.Credential
	hidden, own []string // real paths

	sharedDir, ownJob string // see HideJobDirs
}

// NewAccess returns the access of a task that runs as user. A nil user means the user of this
// process. The task may not use the hidden directories, except for the directories in own. A hidden
// path that ends in "*" matches every name with that prefix. Empty paths are ignored.
func NewAccess(user *syscall.Credential, hidden, own []string) *Access {
	a := &Access{user: user}
	for _, dir := range hidden {
		if dir != "" {
			a.hidden = append(a.hidden, ResolveTrusted(dir))
		}
	}
	parent, realParent := "", ""
	for _, dir := range own { // a task may be able to replace its own directory with a link
		if dir == "" {
			continue
		}
		if filepath.Dir(dir) != parent { // a shared directory can have a thousand entries
			parent, realParent = filepath.Dir(dir), ResolveTrusted(filepath.Dir(dir))
		}
		a.own = append(a.own, filepath.Join(realParent, filepath.Base(dir)))
	}
	return a
}

// AsAgent returns an Access that hides the same directories as a, but has the file permissions of
// this process.
func (a *Access) AsAgent() *Access {
	privileged := *a
	privileged.user = nil
	return &privileged
}

// ResolveTrusted returns the real path of a file that the agent has chosen. The file need not exist.
func ResolveTrusted(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real
	}
	if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(parent, filepath.Base(path))
	}
	return path
}

// Root opens the root directory of the calling thread. The methods of the result accept absolute
// paths, and follow symbolic links anywhere.
func (a *Access) Root() (*Dir, error) {
	top, err := a.openTrusted("/")
	if err == nil {
		top.isFileSystemRoot = true
	}
	return top, err
}

// Open opens the directory at an absolute path. Symbolic links in path may lead anywhere.
func (a *Access) Open(path string) (*Dir, error) {
	top, err := a.Root()
	if err != nil {
		return nil, err
	}
	defer top.Close()
	return top.openDir(path, path)
}

// OpenBeneath opens the directory name, which must not lead out of base. The agent or the node's
// administrator must have chosen base, because the task's user needs no permission to reach base.
func (a *Access) OpenBeneath(base, name string) (*Dir, error) {
	top, err := a.openTrusted(base)
	if err != nil {
		return nil, err
	}
	defer top.Close()
	return top.openDir(name, filepath.Join(base, name))
}

func (a *Access) openTrusted(path string) (*Dir, error) {
	fd, err := openDirAt(unix.AT_FDCWD, path)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return &Dir{access: a, fd: fd, name: path}, nil
}

// Exposes reports whether the real path is hidden or contains a hidden directory.
func (a *Access) Exposes(path string) bool {
	return a.isHidden(path) || slices.ContainsFunc(a.hidden, func(dir string) bool { return isWithin(dir, path) })
}

// isOwn reports whether path is in one of the task's directories, and no hidden directory lies
// between the two.
func (a *Access) isOwn(path string) bool {
	return slices.ContainsFunc(a.own, func(own string) bool {
		return isWithin(path, own) && !slices.ContainsFunc(a.hidden, func(dir string) bool { return isWithin(dir, own) && isWithin(path, dir) })
	})
}

// isEntirelyOwn reports whether path belongs to the task and contains no hidden directory.
func (a *Access) isEntirelyOwn(path string) bool {
	return a.isOwn(path) && !slices.ContainsFunc(a.hidden, func(dir string) bool { return isWithin(dir, path) })
}

// canTraverse reports whether a lookup may pass through path. The task's own directories are often
// below a hidden directory.
func (a *Access) canTraverse(path string) bool {
	return !a.isHidden(path) || slices.ContainsFunc(a.own, func(own string) bool { return isWithin(own, path) })
}

func (a *Access) isHidden(path string) bool {
	if a.isOwn(path) {
		return false
	}
	if a.isInOtherJobDir(path) {
		return true
	}
	return slices.ContainsFunc(a.hidden, func(dir string) bool {
		prefix, isPattern := strings.CutSuffix(dir, "*")
		return isWithin(path, dir) || isPattern && strings.HasPrefix(path, prefix)
	})
}

// check returns ErrHidden if the task may not use the entry name of the open directory dir.
func (a *Access) check(dir int, name string) error {
	if err := rejectProcfs(dir); err != nil || len(a.hidden) == 0 && a.sharedDir == "" {
		return err
	}
	path, err := realPath(dir)
	if err == nil && a.isHidden(filepath.Join(path, name)) {
		return ErrHidden
	}
	return err
}

// rejectProcfs returns ErrHidden if dir is in procfs. The agent keeps CAP_SYS_PTRACE, so procfs would
// show it the data of every process.
func rejectProcfs(dir int) error {
	var stat unix.Statfs_t
	if err := unix.Fstatfs(dir, &stat); err != nil || stat.Type != unix.PROC_SUPER_MAGIC {
		return err
	}
	return ErrHidden
}

// realPath returns the current location of an open file.
func realPath(fd int) (string, error) { return os.Readlink("/proc/self/fd/" + strconv.Itoa(fd)) }

func isWithin(path, dir string) bool {
	rest, found := strings.CutPrefix(path, dir)
	return found && (rest == "" || rest[0] == '/' || dir == "/")
}
