package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// This file creates a mount namespace whose root is a container image. See "Imported images" in agent/exec/DESIGN.md.

// ImageRoot describes the files of a task that runs an image.
type ImageRoot struct {
	Overlay  Overlay
	Devices  []Device
	ShmBytes int64 // size of /dev/shm
	Workdir  string
	// IsReadOnly applies to the image's files, and not to the mounts.
	IsReadOnly bool
	// DriverMounts precede RunHooks. The other mounts follow it, so that a hook cannot change a user's files.
	DriverMounts, Mounts []Bind
	// RunHooks is called in the new namespace, while the host's files are still the root. It may be nil.
	RunHooks func() error
	// OnEntered is called with the image as the root. It may be nil.
	OnEntered func() error
}

// Device is a device file of the host that the task finds at Path.
type Device struct{ HostPath, Path string }

// Bind is a result of CloneMount, and the path at which the task finds it.
type Bind struct {
	Tree   *os.File
	Target string
}

// CloneMount returns a detached copy of an open file or directory, with the mounts below it. It requires Linux 5.12.
func CloneMount(source *os.File, readOnly bool) (*os.File, error) {
	fd, err := unix.OpenTree(int(source.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
	if err != nil {
		return nil, err
	}
	tree := os.NewFile(uintptr(fd), source.Name())
	attr := unix.MountAttr{Propagation: unix.MS_SLAVE} // a mount on the copy must not reach the host
	if readOnly {
		attr.Attr_set = unix.MOUNT_ATTR_RDONLY
	}
	if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr); err != nil {
		_ = tree.Close()
		return nil, err
	}
	return tree, nil
}

// ClonePath is like CloneMount for a path that no task controls.
func ClonePath(path string, readOnly bool) (*os.File, error) {
	source, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	return CloneMount(source, readOnly)
}

// Open creates the namespace, which lasts while the result is open or a process uses it. See EnterNamespace.
func (r ImageRoot) Open() (namespace *os.File, err error) {
	onTemporaryThread(func() {
		if err = unshareMounts(); err != nil {
			return
		}
		if namespace, err = os.Open("/proc/thread-self/ns/mnt"); err != nil {
			return
		}
		if err = r.build(); err != nil {
			_ = namespace.Close()
		}
	})
	return namespace, err
}

// EnterNamespace moves the calling thread into a namespace from ImageRoot.Open. The thread must be locked.
func EnterNamespace(fd int) error {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	return unix.Setns(fd, unix.CLONE_NEWNS)
}

// build resolves every path of the image while the image is the thread's root, so that no link leads out of it. /proc is
// mounted last, because its links lead anywhere.
func (r ImageRoot) build() error {
	unix.Umask(0)
	host, err := readHostFiles(r.Devices)
	if err != nil {
		return err
	}
	defer host.sys.Close()
	if err := r.Overlay.mount(); err != nil {
		return err
	}
	err = withRoot(r.Overlay.Target, func() error {
		if err := r.addSystemFiles(host); err != nil {
			return err
		}
		return attachAll(r.DriverMounts)
	})
	if err == nil && r.RunHooks != nil {
		unix.Umask(0o022)
		err = r.RunHooks()
	}
	if err != nil {
		return err
	}
	if err := pivotTo(r.Overlay.Target); err != nil {
		return fmt.Errorf("change the root directory: %w", err)
	}
	if err := attachAll(r.Mounts); err != nil {
		return err
	}
	if r.IsReadOnly {
		if err := unix.MountSetattr(unix.AT_FDCWD, "/", 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
			return fmt.Errorf("make the image read-only: %w", err)
		}
	}
	if err := mountContainerProc(); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	if r.OnEntered == nil {
		return nil
	}
	return r.OnEntered()
}

func withRoot(dir string, f func() error) error {
	host, err := os.Open("/")
	if err != nil {
		return err
	}
	defer host.Close()
	if err := unix.Chdir(dir); err != nil {
		return err
	}
	if err := unix.Chroot("."); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	if err := host.Chdir(); err != nil {
		return err
	}
	return unix.Chroot(".")
}

// pivotTo makes dir the root of the namespace, and detaches all other mounts. See pivot_root(2).
func pivotTo(dir string) error {
	if err := unix.Chdir(dir); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return err
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return err
	}
	return unix.Chdir("/")
}

// attachAll mounts parents first. A mount below another one follows its parent, even if a third mount covers a link on the way.
func attachAll(mounts []Bind) error {
	mounts = slices.Clone(mounts)
	depth := func(m Bind) int { return strings.Count(m.Target, "/") }
	slices.SortStableFunc(mounts, func(a, b Bind) int { return cmp.Compare(depth(a), depth(b)) })
	realTargets := make([]string, len(mounts))
	for i, m := range mounts {
		target := m.Target
		for k, parent := range mounts[:i] {
			if isWithin(m.Target, parent.Target) {
				target = realTargets[k] + m.Target[len(parent.Target):]
			}
		}
		var err error
		if realTargets[i], err = attach(m.Tree, target); err != nil {
			return fmt.Errorf("cannot mount %s at %s: %w", m.Tree.Name(), m.Target, err)
		}
	}
	return nil
}

// attach creates the mount point if necessary, and returns its real path.
func attach(tree *os.File, target string) (string, error) {
	info, err := tree.Stat()
	if err != nil {
		return "", err
	}
	real, err := createInRoot(target, info.IsDir(), maxLinks)
	if err != nil {
		return "", err
	}
	if real == "/" || isWithin(real, "/proc") {
		return "", errors.New("the path leads to / or /proc")
	}
	if existing, err := os.Stat(real); err == nil && existing.IsDir() != info.IsDir() {
		return "", errors.New("only one of the two is a directory")
	}
	return real, unix.MoveMount(int(tree.Fd()), "", unix.AT_FDCWD, real, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

const maxLinks = 40 // in one path, as in Linux

// createInRoot creates a missing file or directory, also at the end of a dangling link, and returns its real path.
func createInRoot(path string, isDir bool, linksLeft int) (string, error) {
	real, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, fs.ErrNotExist) || linksLeft == 0 {
		return real, err
	}
	parent, err := createInRoot(filepath.Dir(path), true, linksLeft)
	if err != nil {
		return "", err
	}
	path = filepath.Join(parent, filepath.Base(path))
	if target, err := os.Readlink(path); err == nil {
		if !filepath.IsAbs(target) {
			target = filepath.Join(parent, target)
		}
		return createInRoot(filepath.Clean(target), isDir, linksLeft-1)
	}
	if isDir {
		if err := os.Mkdir(path, 0o755); err != nil {
			return "", err
		}
		_ = os.Lchown(path, 0, 0) // a setgid parent passes on its group; a network file system can refuse the change
		return path, nil
	}
	return path, unix.Mknod(path, unix.S_IFREG|0o644, 0)
}

// Docker protects the same paths, through which root could change or inspect the host.
var (
	readOnlyProcPaths = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
	maskedPaths       = []string{"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
		"/proc/sched_debug", "/proc/scsi", "/proc/timer_list", "/sys/firmware", "/sys/devices/virtual/powercap"}
)

func mountContainerProc() error {
	options := "hidepid=ptraceable"
	if procfs.HasOwnRoot() { // the PID namespace has only the attempt's processes
		options = ""
	}
	if err := unix.Mount("proc", "/proc", "proc", procMountFlags, options); err != nil {
		return err
	}
	for _, path := range readOnlyProcPaths {
		err := unix.Mount(path, path, "", unix.MS_BIND, "")
		if err == nil {
			err = unix.Mount("", path, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|procMountFlags, "")
		}
		if err != nil && err != unix.ENOENT {
			return err
		}
	}
	for _, path := range maskedPaths {
		err := unix.Mount("tmpfs", path, "tmpfs", unix.MS_RDONLY, "")
		if err == unix.ENOTDIR {
			err = unix.Mount(os.DevNull, path, "", unix.MS_BIND, "")
		}
		if err != nil && err != unix.ENOENT {
			return err
		}
	}
	return nil
}
