//go:build unix

package batch

import (
	"os"

	"golang.org/x/sys/unix"
)

// errLocked is the result of tryLock if another process holds the lock.
const errLocked = unix.EWOULDBLOCK

func tryLock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// replace renames temp, which o.f has open, to path.
func (o *outputFile) replace(_ *os.File, temp, path string) error { return os.Rename(temp, path) }

func hasFreeDiskSpace(dir string) bool {
	var s unix.Statfs_t
	return unix.Statfs(dir, &s) != nil || s.Bavail > min(s.Blocks/diskReserveDivisor, maxDiskReserveBytes/uint64(s.Bsize))
}
