package dirtree

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// HasReliableChangeTimes reports whether the file system of path sets a file's change time from this
// host's clock when the file is written.
func HasReliableChangeTimes(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && unix.ByteSliceToString(st.Fstypename[:]) == "apfs"
}

// mountID returns the device of the volume that contains path, or 0 if path does not exist.
func mountID(path string) uint64 {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil {
		return 0
	}
	return uint64(st.Dev)
}

func changeTime(st *syscall.Stat_t) int64 { return st.Ctimespec.Nano() }
