package sandbox

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

const procMountFlags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// mountPrivateProc mounts a new /proc in the calling thread's own mount namespace. The new /proc
// shows only the processes of the same attempt, because the command lines of other processes may
// contain secrets.
//
// In a PID namespace, the new /proc belongs to that namespace and the task cannot run without it.
// Otherwise the new /proc shows the processes that the reader may ptrace, and a failure is ignored.
func mountPrivateProc() error {
	if !procfs.HasOwnRoot() {
		_ = replaceProc("hidepid=ptraceable")
		return nil
	}
	// Without Landlock, /proc/PID/root in any of the host's proc file systems leads into other tasks.
	for _, path := range hostProcMounts().elsewhere {
		_ = unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	}
	if err := replaceProc(""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	return nil
}

// replaceProc mounts a new /proc and restores the mounts below the old one. A container runtime uses
// such mounts to mask files, and lxcfs uses them to report a container's limits.
func replaceProc(options string) error {
	submounts := hostProcMounts().below
	old := -1
	if len(submounts) > 0 {
		var err error
		if old, err = unix.Open("/proc", unix.O_PATH|unix.O_CLOEXEC, 0); err != nil {
			return err
		}
		defer unix.Close(old)
	}
	if err := unix.Mount("proc", "/proc", "proc", procMountFlags, options); err != nil {
		return err
	}
	for _, path := range submounts {
		source := descriptorPath(old) + strings.TrimPrefix(path, "/proc")
		if err := unix.Mount(source, path, "", unix.MS_BIND|unix.MS_REC, ""); err != nil && err != unix.ENOENT {
			_ = unix.Unmount("/proc", unix.MNT_DETACH)
			return fmt.Errorf("restore %s: %w", path, err)
		}
	}
	return nil
}

// binfmtMiscPath is the standard mount point of binfmt_misc. Tasks do not need this mount.
const binfmtMiscPath = "/proc/sys/fs/binfmt_misc"

// procMounts lists the mounts that a private /proc must account for.
type procMounts struct {
	below     []string // outermost mount points below /proc
	elsewhere []string // mount points of whole proc file systems outside /proc
}

// findProcMounts returns the procMounts of a mountinfo table.
func findProcMounts(table string) (found procMounts) {
	for _, m := range procfs.ParseMounts(table) {
		isBelow := func(dir string) bool { return strings.HasPrefix(m.Mountpoint+"/", dir+"/") }
		switch {
		case m.Mountpoint == "/proc", m.Mountpoint == binfmtMiscPath, slices.ContainsFunc(found.below, isBelow):
		case isBelow("/proc"):
			found.below = append(found.below, m.Mountpoint)
		case m.FSType == "proc" && m.Root == "/":
			found.elsewhere = append(found.elsewhere, m.Mountpoint)
		}
	}
	return found
}

// hostProcMounts caches its result, because a shim runs many tasks and reading the mount table takes
// longer than a mount.
var hostProcMounts = sync.OnceValue(func() procMounts {
	table, _ := os.ReadFile("/proc/self/mountinfo")
	return findProcMounts(string(table))
})
