package dirtree

import (
	"syscall"

	"golang.org/x/sys/unix"
)

const zfsSuperMagic = 0x2fc12fc1

// HasReliableChangeTimes reports whether the file system of path sets a file's change time from this
// host's clock when the file is written. FAT has no change time, network file systems cache the
// time, and tmpfs can miss writes through a memory mapping.
func HasReliableChangeTimes(path string) bool {
	var st unix.Statfs_t
	if unix.Statfs(path, &st) != nil {
		return false
	}
	switch uint32(st.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, zfsSuperMagic:
		return true
	}
	return false
}

// mountID returns the ID of the mount that contains path, or 0 if the kernel does not report mount
// IDs.
func mountID(path string) uint64 {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_MNT_ID, &st) != nil {
		return 0
	}
	return st.Mnt_id
}

func changeTime(st *syscall.Stat_t) int64 { return st.Ctim.Nano() }
