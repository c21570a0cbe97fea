package sandbox

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// This file adds /dev, /sys, /tmp and the host's name service files to an image.

var (
	basicDevices = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"}
	deviceLinks  = map[string]string{"/dev/ptmx": "pts/ptmx", "/dev/fd": "/proc/self/fd",
		"/dev/stdin": "/proc/self/fd/0", "/dev/stdout": "/proc/self/fd/1", "/dev/stderr": "/proc/self/fd/2"}
	networkFiles = []string{"/etc/resolv.conf", "/etc/hosts", "/etc/hostname"}
)

// hostFiles is what an image gets from the host.
type hostFiles struct {
	sys     *os.File
	devices map[string]unix.Stat_t // by the path in the image
	network map[string][]byte
}

func readHostFiles(devices []Device) (h hostFiles, err error) {
	h = hostFiles{devices: map[string]unix.Stat_t{}, network: map[string][]byte{}}
	devices = slices.Clone(devices)
	for _, path := range basicDevices {
		devices = append(devices, Device{HostPath: path, Path: path})
	}
	for _, d := range devices {
		var st unix.Stat_t
		if unix.Stat(d.HostPath, &st) == nil && isWithin(d.Path, "/dev") { // a driver creates some files on demand
			h.devices[d.Path] = st
		}
	}
	for _, path := range networkFiles {
		h.network[path], _ = os.ReadFile(path) // a missing file is like an empty one
	}
	h.sys, err = ClonePath("/sys", true)
	return h, err
}

// addSystemFiles must be called with the image as the root.
func (r ImageRoot) addSystemFiles(host hostFiles) error {
	for _, dir := range []string{"/proc", "/sys", "/dev"} { // a task cannot replace a mount point, unlike a link to one
		if info, err := os.Lstat(dir); err == nil && !info.IsDir() {
			_ = os.Remove(dir) // MkdirAll reports a failure
		}
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	for path, content := range host.network {
		if err := replaceFile(path, content); err != nil {
			return err
		}
	}
	if err := ensureTmp(); err != nil {
		return err
	}
	_, _ = createInRoot(r.Workdir, true, maxLinks) // the task reports a directory that it cannot enter
	if _, err := attach(host.sys, "/sys"); err != nil {
		return fmt.Errorf("mount /sys: %w", err)
	}
	if err := r.mountDev(host.devices); err != nil {
		return fmt.Errorf("create /dev: %w", err)
	}
	return nil
}

func replaceFile(path string, content []byte) error {
	if _, err := createInRoot(filepath.Dir(path), true, maxLinks); err != nil {
		return err
	}
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o644)
}

// ensureTmp makes /tmp writable for every user.
func ensureTmp() error {
	real, err := createInRoot("/tmp", true, maxLinks)
	if err != nil {
		return err
	}
	if info, err := os.Stat(real); err != nil || !info.IsDir() || info.Mode().Perm() == fs.ModePerm {
		return err
	}
	return os.Chmod(real, fs.ModeSticky|fs.ModePerm)
}

// mountDev creates new device files, so that root in the image cannot change the modes of the host's.
func (r ImageRoot) mountDev(devices map[string]unix.Stat_t) error {
	if err := unix.Mount("tmpfs", "/dev", "tmpfs", unix.MS_NOSUID, "mode=755,size=64m"); err != nil {
		return err
	}
	for path, st := range devices {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := unix.Mknod(path, st.Mode, int(st.Rdev)); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if err := os.Lchown(path, int(st.Uid), int(st.Gid)); err != nil {
			return err
		}
	}
	for path, target := range deviceLinks {
		if err := os.Symlink(target, path); err != nil && !os.IsExist(err) {
			return err
		}
	}
	for _, m := range []struct {
		path, kind, options string
		flags               uintptr
	}{
		{"/dev/pts", "devpts", "newinstance,ptmxmode=0666,mode=0620,gid=5", unix.MS_NOSUID | unix.MS_NOEXEC},
		{"/dev/shm", "tmpfs", fmt.Sprint("mode=1777,size=", r.ShmBytes), unix.MS_NOSUID | unix.MS_NODEV},
	} {
		if err := os.MkdirAll(m.path, 0o755); err != nil {
			return err
		}
		if err := unix.Mount(m.kind, m.path, m.kind, m.flags, m.options); err != nil {
			return err
		}
	}
	return nil
}

// containerCapabilities are Docker's defaults, except for CAP_MKNOD, and for CAP_NET_RAW, which bypasses network filters.
var containerCapabilities = []uintptr{unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_KILL,
	unix.CAP_SETGID, unix.CAP_SETUID, unix.CAP_SETPCAP, unix.CAP_NET_BIND_SERVICE, unix.CAP_SYS_CHROOT, unix.CAP_AUDIT_WRITE,
	unix.CAP_SETFCAP}

// LimitCapabilities limits what root can do in the programs that the calling thread executes.
func LimitCapabilities() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	sets[0].Inheritable = 0
	sets[1].Inheritable = 0
	if err := unix.Capset(&header, &sets[0]); err != nil {
		return err
	}
	for capability := uintptr(0); ; capability++ {
		if slices.Contains(containerCapabilities, capability) {
			continue
		}
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err == unix.EINVAL { // past the last capability
			return nil
		} else if err != nil {
			return err
		}
	}
}
