package checkpoint

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/chunk"
)

// This file asks the kernel about the writers and the timestamps of a task's files.

// IsOpenForWriting reports whether a process on this host has the file name, or a file under the
// directory name, open for writing. Only the processes of the entry's owner are examined. A process
// in a container sees the file under another path, so files are compared by device and inode.
func IsOpenForWriting(root chunk.Root, name string) bool {
	type fileID struct{ device, inode uint64 }
	files, baseNames := map[fileID]bool{}, map[string]bool{}
	var owner uint32
	walkTree(root, name, maxScanEntries, func(path string, stat *syscall.Stat_t) {
		files[fileID{stat.Dev, stat.Ino}], baseNames[filepath.Base(path)], owner = true, true, stat.Uid
	})
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, process := range processes {
		var stat unix.Stat_t
		if unix.Stat(process, &stat) != nil || stat.Uid != owner {
			continue
		}
		descriptors, _ := os.ReadDir(process + "/fd") // the process may have exited
		for _, descriptor := range descriptors {
			link := process + "/fd/" + descriptor.Name()
			// Compare names first, because stat can block on an unrelated network file system.
			if target, err := os.Readlink(link); err != nil || !baseNames[filepath.Base(target)] {
				continue
			}
			if unix.Stat(link, &stat) == nil && files[fileID{stat.Dev, stat.Ino}] && isWritable(process, descriptor.Name()) {
				return true
			}
		}
	}
	return false
}

// isWritable reports whether a process opened a file descriptor for writing.
func isWritable(process, descriptor string) bool {
	info, err := os.ReadFile(fmt.Sprintf("%s/fdinfo/%s", process, descriptor))
	if err != nil {
		return false
	}
	_, rest, _ := strings.Cut(string(info), "flags:\t")
	octal, _, _ := strings.Cut(rest, "\n")
	flags, err := strconv.ParseUint(octal, 8, 64)
	return err != nil || flags&unix.O_ACCMODE != unix.O_RDONLY
}

// remoteClockTolerance is the assumed maximum difference between the clocks of a host and its file
// server.
const remoteClockTolerance = 5 * time.Second

// zfsSuperMagic is the file system type of ZFS, which package unix does not define.
const zfsSuperMagic = 0x2fc12fc1

// ClockTolerance returns how far the timestamps of the files in dir may be ahead of this host's
// clock.
func ClockTolerance(root chunk.Root, dir string) time.Duration {
	f, err := root.OpenFile(dir, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return remoteClockTolerance
	}
	defer f.Close()
	var stat unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &stat) != nil {
		return remoteClockTolerance
	}
	switch stat.Type {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, zfsSuperMagic:
		return 0
	}
	return remoteClockTolerance
}
