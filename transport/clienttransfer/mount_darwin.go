package clienttransfer

import "golang.org/x/sys/unix"

// mountID returns the device of the volume that contains path, or 0 if path does not exist.
func mountID(path string) uint64 {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil {
		return 0
	}
	return uint64(st.Dev)
}
