package taskfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// This file creates files that the tasks of several users need.

// OutputStateDirName is the directory in which agents record the writers of shared outputs. It is
// no part of an output or a checkpoint.
const OutputStateDirName = ".llmos-outputs"

// MkdirLikeParent creates a directory with the mode and, if permitted, the owner and the group of
// its parent. An existing name is no error.
func (d *Dir) MkdirLikeParent(name string) error {
	return d.do("mkdir", name, false, func(dir int, last string) error {
		var parent unix.Stat_t
		if err := unix.Fstat(dir, &parent); err != nil {
			return err
		}
		mode := parent.Mode&^unix.S_IFMT | unix.S_IRWXU
		if err := unix.Mkdirat(dir, last, mode); errors.Is(err, unix.EEXIST) {
			return nil
		} else if err != nil {
			return err
		}
		fd, err := unix.Openat(dir, last, dirFlags&^unix.O_PATH, 0)
		if err != nil {
			return err
		}
		// Some file systems have no owners or modes.
		_ = unix.Fchown(fd, -1, int(parent.Gid))
		_ = unix.Fchmod(fd, mode)
		_ = unix.Fchown(fd, int(parent.Uid), -1)
		return unix.Close(fd)
	})
}

// WriteShared writes data at the start of a file that every user can read. It does not truncate the
// file, so a concurrent reader sees no change if the data is the same.
func (d *Dir) WriteShared(name string, data []byte) error {
	f, err := d.OpenFile(name, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o644)
	if err != nil {
		return err
	}
	_ = AsUser(d.access.user, func() error { return f.Chmod(0o644) }) // overrides the umask if possible
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}
