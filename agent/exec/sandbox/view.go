package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"llmos/agent/taskfs"

	"golang.org/x/sys/unix"
)

// View describes how a task's mount namespace differs from the host's. A hidden file has no path
// in the namespace, so a task cannot open it, change its attributes or connect to it.
type View struct {
	Hidden   []string          // directories that appear empty, except for Visible
	Replaced map[string]string // maps a directory to the host directory that takes its place
	Visible  []string          // paths that stay available below Hidden and Replaced; "" is ignored
	Alias    Alias             // optional
	Overlays []Overlay
	// Detached is an optional mount point that appears empty. Its file system need not respond.
	Detached string
	// TasksDir is an optional directory below Hidden[0]. The mount table omits the mounts of its
	// entries that are not visible, because their paths name other jobs.
	TasksDir string
	// User looks up the paths that root cannot reach, as on NFS with root_squash. It may be nil.
	User *syscall.Credential
}

// realPath returns path without symbolic links.
func (v View) realPath(path string) (real string, err error) {
	err = taskfs.AsAgentOrUser(v.User, func() (err error) {
		real, err = filepath.EvalSymlinks(path)
		return err
	})
	return real, err
}

// openPath returns an O_PATH descriptor, or -1 and an error.
func (v View) openPath(path string, flags int) (fd int, err error) {
	err = taskfs.AsAgentOrUser(v.User, func() (err error) {
		fd, err = unix.Open(path, flags|unix.O_PATH|unix.O_CLOEXEC, 0)
		return err
	})
	return fd, err
}

// hide mounts an empty directory at target.
func (v View) hide(target string) error {
	fd, err := v.openPath(target, unix.O_DIRECTORY|unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.Mount("llmos", descriptorPath(fd), "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755")
}

// detach replaces all mounts at v.Detached with an empty directory. Unlike other calls, an unmount does
// not query the file system. The directory also covers a mount that the host creates later.
func (v View) detach() error {
	if v.Detached == "" {
		return nil
	}
	var err error
	for err == nil {
		err = unix.Unmount(v.Detached, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	}
	if err != unix.EINVAL { // EINVAL means that no mount is left
		return err
	}
	return v.hide(v.Detached)
}

// Alias makes a directory available under a second path. Unlike a symbolic link, the second path is
// also the result of getcwd and realpath.
type Alias struct {
	Source string // must be visible in the View
	Target string // created if necessary; the parent directory must exist
}

func (v View) mountAlias() error {
	a := v.Alias
	if a.Target == "" {
		return nil
	}
	source, err := unix.Open(a.Source, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", a.Source, err)
	}
	defer unix.Close(source)
	if err := v.bindMount(source, filepath.Dir(a.Target), a.Target); err != nil {
		return fmt.Errorf("mount %s: %w", a.Target, err)
	}
	return nil
}

// Restricts reports whether v hides or replaces a directory.
func (v View) Restricts() bool { return len(v.Hidden)+len(v.Replaced) > 0 }

// ErrNoMountNamespace means that this process is not permitted to create a mount namespace.
var ErrNoMountNamespace = errors.New("the agent cannot create mount namespaces")

// viewMount is one mount of a View. Its paths have no symbolic links before the last component.
type viewMount struct {
	target string
	source string // empty for a hidden directory
}

func (m viewMount) covers() bool { return m.source != m.target }

// mounts returns the mounts that implement v, parents first. It omits paths that do not exist.
func (v View) mounts() ([]viewMount, error) {
	all := make([]viewMount, 0, len(v.Visible)+len(v.Hidden)+len(v.Replaced))
	parent, realParent := "", ""
	for _, path := range v.Visible {
		if path == "" {
			continue
		}
		// A task may own the last component, and could replace it with a link to a hidden directory.
		if dir := filepath.Dir(path); dir != parent {
			parent = dir
			realParent, _ = v.realPath(dir)
		}
		if realParent != "" {
			path = filepath.Join(realParent, filepath.Base(path))
			all = append(all, viewMount{path, path})
		}
	}
	cover := func(dir, source string) error {
		dir, err := v.realPath(dir)
		if err == nil {
			all = append(all, viewMount{dir, source})
		} else if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	for _, dir := range v.Hidden {
		if err := cover(dir, ""); err != nil {
			return nil, err
		}
	}
	for dir, source := range v.Replaced {
		if err := cover(dir, source); err != nil {
			return nil, err
		}
	}
	// The sort is stable, so a directory that is both visible and hidden ends up hidden.
	slices.SortStableFunc(all, func(a, b viewMount) int { return cmp.Compare(len(a.target), len(b.target)) })
	needed := all[:0]
	for _, m := range all {
		// A visible path needs a mount only if it is concealed, and a hidden path only if it is not.
		concealed := lastMountAbove(needed, m.target).covers()
		if hides := m.source == ""; hides != concealed || !hides && m.covers() {
			needed = append(needed, m)
		}
	}
	return needed, nil
}

// lastMountAbove returns the last mount at or above path, or the zero viewMount.
func lastMountAbove(mounts []viewMount, path string) viewMount {
	for _, m := range slices.Backward(mounts) {
		if isWithin(path, m.target) {
			return m
		}
	}
	return viewMount{}
}

// Conceals returns the hidden or replaced directory that makes path unavailable, or "" if a task
// can reach path. The path must not contain symbolic links.
func (v View) Conceals(path string) string {
	mounts, _ := v.mounts() // Enter reports the error
	if m := lastMountAbove(mounts, path); m.covers() && m.target != path {
		return m.target
	}
	return ""
}

// unshareMounts moves the calling thread into a new mount namespace. Later host mounts propagate
// into the namespace, but not the reverse.
func unshareMounts() error {
	err := unix.Unshare(unix.CLONE_NEWNS)
	if err == nil {
		err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")
	}
	if err == unix.EPERM || err == unix.EACCES || err == unix.EINVAL || err == unix.ENOSYS {
		return fmt.Errorf("%w: %v", ErrNoMountNamespace, err)
	}
	return err
}

// Enter moves the calling thread and its future children into a new mount namespace that
// implements v. The thread must be locked, and must not be in a Landlock domain that forbids
// mounting. A view that does not restrict keeps the host's /proc and the thread's umask.
func (v View) Enter() error {
	taskMounts, err := v.listTaskMounts()
	if err != nil {
		return err
	}
	if err := unshareMounts(); err != nil {
		return err
	}
	for _, overlay := range v.Overlays { // first, because the other mounts conceal their directories
		if err := overlay.mount(); err != nil {
			return err
		}
	}
	if !v.Restricts() {
		return v.mountAlias()
	}
	unix.Umask(0o022) // affects only this thread, which no longer shares its file system attributes
	if err := v.detach(); err != nil {
		return fmt.Errorf("hide %s: %w", v.Detached, err)
	}
	mounts, err := v.mounts()
	if err != nil {
		return err
	}
	detachUnneededMounts(taskMounts, mounts)
	stopPropagation := v.holdDataDir()
	defer stopPropagation()
	// Open all sources first, because the mounts conceal them.
	sources := make([]int, 0, len(mounts))
	defer func() {
		for _, fd := range sources {
			if fd >= 0 {
				unix.Close(fd)
			}
		}
	}()
	for _, m := range mounts {
		fd := -1
		if m.source != "" {
			if fd, err = v.openPath(m.source, unix.O_NOFOLLOW); err != nil && m.covers() {
				return fmt.Errorf("open %s: %w", m.source, err)
			}
		}
		sources = append(sources, fd)
	}
	for i, m := range mounts {
		var err error
		switch {
		case m.source == "":
			err = v.hide(m.target)
		case sources[i] >= 0:
			err = v.bindMount(sources[i], cmp.Or(lastMountAbove(mounts[:i], m.target).target, m.target), m.target)
		}
		if err != nil {
			return fmt.Errorf("mount %s: %w", m.target, err)
		}
	}
	stopPropagation()
	if err := mountPrivateProc(); err != nil {
		return err
	}
	return v.mountAlias()
}

// bindMount makes the open file source available at target, which is base or a path below base.
// It creates the mount point without following symbolic links below base, because another rank
// may be able to write there.
func (v View) bindMount(source int, base, target string) error {
	var st unix.Stat_t
	if err := unix.Fstat(source, &st); err != nil {
		return err
	}
	at, err := v.openPath(base, 0)
	if err != nil {
		return err
	}
	defer func() { unix.Close(at) }()
	for rest := strings.TrimPrefix(target[len(base):], "/"); rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		switch kind := st.Mode & unix.S_IFMT; {
		case rest != "" || kind == unix.S_IFDIR:
			err = unix.Mkdirat(at, name, 0o755)
		case kind == unix.S_IFLNK:
			var link [unix.PathMax]byte
			n, err := unix.Readlinkat(source, "", link[:])
			if err == nil {
				err = unix.Symlinkat(string(link[:n]), at, name)
			}
			if err == unix.EEXIST {
				return nil
			}
			return err
		default:
			err = unix.Mknodat(at, name, unix.S_IFREG, 0)
		}
		if err != nil && err != unix.EEXIST {
			return err
		}
		next, err := unix.Openat(at, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		unix.Close(at)
		at = next
	}
	return unix.Mount(descriptorPath(source), descriptorPath(at), "", unix.MS_BIND|unix.MS_REC, "")
}

func descriptorPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
