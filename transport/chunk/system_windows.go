package chunk

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

const (
	openDirFlag     = 0
	openForSyncFlag = os.O_RDWR // Windows flushes only files that are open for writing
)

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

// listedPerm returns the permissions to record for the local file or directory at path. Windows has
// no executable bit, so a file is executable if it is a script with a "#!" line or an ELF binary.
func listedPerm(path string, info fs.FileInfo) fs.FileMode {
	if info.IsDir() {
		return 0o755
	}
	var start [4]byte
	if f, err := os.Open(path); err == nil { // hashing reports an unreadable file
		_, _ = io.ReadFull(f, start[:])
		f.Close()
	}
	if string(start[:2]) == "#!" || string(start[:]) == "\x7fELF" {
		return 0o755
	}
	return 0o644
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
