package chunk

import (
	"errors"
	"io/fs"

	"golang.org/x/sys/windows"
)

func fileOwner(fs.FileInfo) (uid int, ok bool) { return 0, false }

// HasOtherLinks returns false, because a FileInfo has no link count on Windows.
func HasOtherLinks(fs.FileInfo) bool { return false }

// IsDiskFull reports whether err means that the disk or the user's quota is full.
func IsDiskFull(err error) bool {
	return errors.Is(err, windows.ERROR_DISK_FULL) || errors.Is(err, windows.ERROR_HANDLE_DISK_FULL) || errors.Is(err, windows.ERROR_DISK_QUOTA_EXCEEDED)
}

// diskSpace reports no space, because only an agent opens a store.
func (s *Store) diskSpace() (free, all int64) { return 0, 0 }

func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }

func inodeOf(fs.FileInfo) uint64 { return 0 }
