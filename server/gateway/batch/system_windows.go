package batch

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/windows"
)

// errLocked is the result of tryLock if another process holds the lock.
const errLocked = windows.ERROR_LOCK_VIOLATION

// tryLock locks a byte far beyond the end of f, because Windows blocks reads of a locked range.
func tryLock(f *os.File) error {
	return windows.LockFileEx(windows.Handle(f.Fd()), windows.LOCKFILE_EXCLUSIVE_LOCK|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, &windows.Overlapped{OffsetHigh: math.MaxInt32})
}

// replace renames temp, which o.f has open, to path, which old has open. Windows renames only closed
// files, so the file is reopened and locked again.
func (o *outputFile) replace(old *os.File, temp, path string) error {
	if err := errors.Join(old.Close(), o.f.Close()); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	o.f = f
	return lockOutputFile(f, path)
}

// hasFreeDiskSpace returns true. Only gateways store files, and they run on Linux.
func hasFreeDiskSpace(string) bool { return true }
