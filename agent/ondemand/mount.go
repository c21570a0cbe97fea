package ondemand

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	osexec "os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
)

// This file creates and removes the mounts. They are in the agent's mount namespace, because the agent
// must see the same files as the task.

const (
	serverStartTimeout = 30 * time.Second
	mountFlags         = unix.MS_NOSUID | unix.MS_NODEV
	// redirect_dir renames a directory without copying it. metacopy does the same for a file that gets
	// another name, mode or time. xino keeps inode numbers stable.
	overlayOptions = "redirect_dir=on,xino=on,metacopy=on,index=off"
)

// taskLocks serializes the changes to the mounts of each task directory.
var taskLocks [61]sync.Mutex

func (m Mount) lock() (unlock func()) {
	var sum uint
	for _, b := range []byte(m.TaskDir) {
		sum = sum*31 + uint(b)
	}
	mu := &taskLocks[sum%uint(len(taskLocks))]
	mu.Lock()
	return mu.Unlock
}

// Create starts the server and mounts the layers. The task must not have started. After an error, the
// task's directories are as before.
func (m Mount) Create(spec *Spec) error {
	err := m.create(spec)
	if err != nil {
		return errors.Join(err, m.Remove())
	}
	return nil
}

func (m Mount) create(spec *Spec) error {
	defer m.lock()()
	if err := os.MkdirAll(m.path(fuseName), 0o700); err != nil {
		return err
	}
	if err := m.saveSpec(spec); err != nil {
		return err
	}
	for _, layer := range spec.Layers {
		dir := filepath.Join(m.TaskDir, layer.Name)
		if err := os.Rename(dir, exec.UpperDir(m.TaskDir, layer.Name)); err != nil {
			return err
		}
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
	}
	return m.mountAll(spec)
}

// IsServing reports whether the server is running.
func (m Mount) IsServing() bool {
	lock, err := os.Open(m.path(lockName))
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer lock.Close()
	return unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// HasDied reports whether the server has ended although it was not unmounted.
func (m Mount) HasDied() bool {
	_, err := os.Lstat(m.path(lockName))
	return err == nil && !m.IsServing()
}

// IsMounted reports whether the task's directories have their on-demand files. It is true for a task
// without such files.
func (m Mount) IsMounted() bool {
	entries, err := os.ReadDir(exec.RestoreDir(m.TaskDir))
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR)
	}
	for _, e := range entries {
		layer, isLayer := exec.LayerOfUpperDir(e.Name())
		if !isLayer || strings.HasSuffix(layer, workSuffix) {
			continue
		}
		var stat unix.Statfs_t
		err := unix.Statfs(filepath.Join(m.TaskDir, layer), &stat)
		if err != nil || stat.Type != unix.OVERLAYFS_SUPER_MAGIC || !m.IsServing() {
			return false
		}
	}
	return true
}

// ErrNotMounted means that a task's directories lack their files, and cannot be mounted.
var ErrNotMounted = errors.New("the working directory is not mounted")

// Ensure makes the task's directories complete, or fails. Every reader of those directories must call
// Ensure first, because a directory is an empty mount point after a host crash. The layers are mounted
// again only for a task that has ended, because its processes would still use the old mounts.
func (m Mount) Ensure() error {
	if m.IsMounted() {
		return nil
	}
	defer m.lock()()
	if m.IsMounted() {
		return nil
	}
	if exec.IsRunning(m.TaskDir) {
		return fmt.Errorf("%w, because the process that serves its restored files has ended", ErrNotMounted)
	}
	if m.HasDied() { // a reader that has the old mounts open must learn that they were replaced
		_ = m.RecordFailure(Failure{ServerDied: true, Reason: "the process that serves the restored checkpoint files was killed"})
	}
	if err := m.mountAgain(); err != nil {
		return fmt.Errorf("%w: %v", ErrNotMounted, err) // a missing file must not look like a missing directory
	}
	return nil
}

func (m Mount) mountAgain() error {
	spec, err := m.Load()
	if err != nil {
		return err
	}
	if err := m.unmountAll(spec); err != nil {
		return err
	}
	if err := m.mountAll(spec); err != nil {
		return errors.Join(err, m.unmountAll(spec))
	}
	return nil
}

// HomeDir returns the complete private directory of the task in taskDir; see [Mount.Ensure].
func HomeDir(taskDir string) (string, error) {
	if err := (Mount{TaskDir: taskDir}).Ensure(); err != nil {
		return "", err
	}
	return exec.HomeDir(taskDir), nil
}

func (m Mount) mountAll(spec *Spec) error {
	if err := m.startServer(); err != nil {
		return err
	}
	for _, layer := range spec.Layers {
		upper := exec.UpperDir(m.TaskDir, layer.Name)
		if _, err := os.Lstat(upper); errors.Is(err, fs.ErrNotExist) {
			continue // an interrupted Remove has made the layer a plain directory
		}
		if err := os.MkdirAll(upper+workSuffix, 0o700); err != nil {
			return err
		}
		lower := filepath.Join(m.path(fuseName), layer.Name)
		if err := mountOverlay(lower, upper, upper+workSuffix, filepath.Join(m.TaskDir, layer.Name)); err != nil {
			return err
		}
	}
	return nil
}

// startServer mounts the FUSE file system, and passes the device and the locked file to a new server.
func (m Mount) startServer() error {
	if err := os.Remove(m.path(lockName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	lock, err := os.OpenFile(m.path(lockName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return err
	}
	device, err := mountFUSE(m.path(fuseName))
	if err != nil {
		return err
	}
	defer device.Close()
	status, statusWriter, err := os.Pipe()
	if err != nil {
		return err
	}
	defer status.Close()
	// An upgrade may have replaced the binary at the agent's path.
	server := &osexec.Cmd{Path: "/proc/self/exe", Args: []string{"llmos", Subcommand, m.TaskDir}, Dir: "/", Env: []string{},
		ExtraFiles: []*os.File{device, statusWriter, lock}, SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	err = server.Start()
	statusWriter.Close()
	if err != nil {
		return fmt.Errorf("start the FUSE server: %w", err)
	}
	go func() { _ = server.Wait() }()
	_ = status.SetReadDeadline(time.Now().Add(serverStartTimeout))
	text, err := io.ReadAll(io.LimitReader(status, maxMessageBytes))
	if err != nil || string(text) != readyMessage {
		_ = server.Process.Kill()
		return errors.Join(fmt.Errorf("the FUSE server did not start: %s", bytes.TrimSpace(text)), err)
	}
	return nil
}

// mountFUSE mounts a file system that only root and its overlays can read, and returns the device on
// which the server receives the requests.
func mountFUSE(dir string) (*os.File, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0) // package os would make the device nonblocking
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d,max_read=%d", fd, os.Geteuid(), os.Getegid(), MaxReadBytes)
	if err := unix.Mount("llmos", dir, "fuse.llmos", mountFlags|unix.MS_RDONLY, options); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("mount a FUSE file system: %w", err)
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil
}

func mountOverlay(lower, upper, work, target string) error {
	var paths []any // a descriptor's path contains no comma or colon, which separate the options
	for _, dir := range []string{lower, upper, work} {
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", dir, err)
		}
		defer unix.Close(fd)
		paths = append(paths, descriptorPath(fd))
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,", paths...) + overlayOptions
	if err := unix.Mount("llmos", target, "overlay", mountFlags, options); err != nil {
		return fmt.Errorf("mount an overlay: %w", err)
	}
	return nil
}

func descriptorPath(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// unmount detaches the file system at dir, if there is one.
func unmount(dir string, flags int) error {
	err := unix.Unmount(dir, flags|unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if err == nil || err == unix.EINVAL || err == unix.ENOENT {
		return nil
	}
	return fmt.Errorf("unmount %s: %w", dir, err)
}

// Unmount removes the mounts and ends the server, as a restart of the host does.
func (m Mount) Unmount() error {
	defer m.lock()()
	spec, err := m.Load()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return m.unmountAll(spec)
}

func (m Mount) unmountAll(spec *Spec) error {
	for _, layer := range spec.Layers {
		if _, err := os.Lstat(exec.UpperDir(m.TaskDir, layer.Name)); err != nil {
			continue // the directory is not a mount point
		}
		if err := detach(filepath.Join(m.TaskDir, layer.Name), 0); err != nil {
			return err
		}
	}
	if err := detach(m.path(fuseName), unix.MNT_FORCE); err != nil { // MNT_FORCE ends the server
		return err
	}
	if err := os.Remove(m.path(lockName)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// detach unmounts dir. It also replaces the empty mount point, which removes the copies of the mount in
// the namespaces of other tasks.
func detach(dir string, flags int) error {
	if err := unmount(dir, flags); err != nil {
		return err
	}
	if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Mkdir(dir, 0o700)
}
