package sandbox

import (
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// This file keeps the mounts of other tasks out of a view's mount table. The kernel lists a mount
// even if a hidden directory covers it.

// listTaskMounts returns the host's mount points below TasksDir.
func (v View) listTaskMounts() ([]string, error) {
	if v.TasksDir == "" {
		return nil, nil
	}
	dir, err := v.realPath(v.TasksDir)
	if err != nil {
		return nil, err
	}
	return procfs.MountsUnder(dir)
}

// detachUnneededMounts removes the mounts at points from the calling thread's own mount namespace,
// except for those that are above or below a source of the view.
func detachUnneededMounts(points []string, view []viewMount) {
	for _, point := range points {
		isNeeded := slices.ContainsFunc(view, func(m viewMount) bool {
			return m.source != "" && (isWithin(m.source, point) || isWithin(point, m.source))
		})
		if !isNeeded {
			_ = unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // the mount may be gone by now
		}
	}
}

func isWithin(path, dir string) bool {
	rest, ok := strings.CutPrefix(path, dir)
	return ok && (rest == "" || rest[0] == '/')
}

// holdDataDir opens the hidden directory above TasksDir before the view covers it. If that directory
// is a mount point, stopPropagation keeps the host's later mounts below it out of the namespace. Call
// stopPropagation after the bind mounts exist, because they inherit the setting.
//
// A larger file system must keep its propagation, so that a task sees a data set that is mounted later.
func (v View) holdDataDir() (stopPropagation func()) {
	if v.TasksDir == "" {
		return func() {}
	}
	fd, err := v.openPath(v.Hidden[0], unix.O_DIRECTORY)
	if err != nil {
		return func() {}
	}
	return sync.OnceFunc(func() {
		_ = unix.Mount("", descriptorPath(fd), "", unix.MS_PRIVATE, "") // fails for a plain directory
		_ = unix.Close(fd)
	})
}
