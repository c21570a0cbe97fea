//go:build unix

package chunk

import (
	"errors"
	"io/fs"
	"syscall"

	"golang.org/x/sys/unix"
)

func fileOwner(info fs.FileInfo) (uid int, ok bool) {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid), true
	}
	return 0, false
}

// HasOtherLinks reports whether a file has more than one hard link.
func HasOtherLinks(info fs.FileInfo) bool { return info.Sys().(*syscall.Stat_t).Nlink > 1 }

// IsDiskFull reports whether err means that the disk or the user's quota is full.
func IsDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// diskSpace returns the free and total bytes of the store's file system.
func (s *Store) diskSpace() (free, all int64) {
	var st unix.Statfs_t
	if err := unix.Statfs(s.dir, &st); err != nil {
		return 1 << 62, 0 // assume enough space; a later write reports any real problem
	}
	return int64(st.Bavail) * int64(st.Bsize), int64(st.Blocks) * int64(st.Bsize)
}

// allocatedBytes returns the disk usage of a file, capped at the file's size.
func allocatedBytes(info fs.FileInfo) int64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return min(info.Size(), st.Blocks*512)
	}
	return info.Size()
}

func inodeOf(info fs.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }
