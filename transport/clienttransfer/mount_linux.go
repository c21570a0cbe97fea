package clienttransfer

import "golang.org/x/sys/unix"

// mountID returns the ID of the mount that contains path, or 0 if the kernel does not report mount
// IDs.
func mountID(path string) uint64 {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_MNT_ID, &st) != nil {
		return 0
	}
	return st.Mnt_id
}
