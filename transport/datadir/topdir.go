//go:build linux

package datadir

import "golang.org/x/sys/unix"

// fsTopDirFlag is FS_TOPDIR_FL, the T attribute of chattr(1).
const fsTopDirFlag = 0x00020000

// SpreadSubdirs marks the subdirectories of dir as unrelated, so that ext4 spreads them across
// block groups. Otherwise all their inodes come from one block group, and on ext4 without a journal
// each inode allocation scans all inodes deleted in the last minute. Other file systems neither
// support nor need the flag, so errors are ignored.
func SpreadSubdirs(dir string) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	if flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS); err == nil && flags&fsTopDirFlag == 0 {
		_ = unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(flags|fsTopDirFlag))
	}
}
