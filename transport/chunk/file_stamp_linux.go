package chunk

import "golang.org/x/sys/unix"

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
