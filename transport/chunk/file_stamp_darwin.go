package chunk

import "golang.org/x/sys/unix"

// HasReliableChangeTimes reports whether the file system of path sets a file's change time from this
// host's clock when the file is written.
func HasReliableChangeTimes(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && unix.ByteSliceToString(st.Fstypename[:]) == "apfs"
}
