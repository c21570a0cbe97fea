package chunk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

const openForSyncFlag = os.O_RDWR // Windows flushes only files that are open for writing

// openRenamableRoot opens a directory that may be renamed while it is open. os.OpenRoot does not
// allow that on Windows, but Root.OpenRoot does.
func openRenamableRoot(dir string) (*os.Root, error) {
	parent, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	return parent.OpenRoot(filepath.Base(dir))
}

func fileOwner(fs.FileInfo) (uid int, ok bool) { return 0, false }

// HasOtherLinks returns false, because a FileInfo has no link count on Windows.
func HasOtherLinks(fs.FileInfo) bool { return false }

// IsDiskFull reports whether err means that the disk or the user's quota is full.
func IsDiskFull(err error) bool {
	return errors.Is(err, windows.ERROR_DISK_FULL) || errors.Is(err, windows.ERROR_HANDLE_DISK_FULL) || errors.Is(err, windows.ERROR_DISK_QUOTA_EXCEEDED)
}

// diskSpace returns the free and total bytes of the store's file system.
func (s *Store) diskSpace() (free, all int64) {
	var available, total uint64
	dir, err := windows.UTF16PtrFromString(s.dir + `\`)
	if err != nil || windows.GetDiskFreeSpaceEx(dir, &available, &total, nil) != nil {
		return 1 << 62, 0 // assume enough space; a later write reports any real problem
	}
	return int64(available), int64(total)
}

func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }
