package chunk

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// This file holds the file operations that only Linux offers.

const canSyncFileSystem = true

func syncFileSystem(root *os.Root) error {
	d, err := root.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(d.Fd())), d.Close())
}

// cloneFile makes out a reflink of in.
func cloneFile(out, in *os.File) error { return unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) }

func startWriteback(f *os.File, at, size int64) {
	_ = unix.SyncFileRange(int(f.Fd()), at, size, unix.SYNC_FILE_RANGE_WRITE)
}

func startReadahead(f *os.File, at, size int64) {
	_ = unix.Fadvise(int(f.Fd()), at, size, unix.FADV_WILLNEED)
}

// seekData returns the offset of the first data at or after at.
func seekData(f *os.File, at int64) (int64, error) {
	return unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
}

func allocateRange(f *os.File, at, size int64) error { return unix.Fallocate(int(f.Fd()), 0, at, size) }

func punchHole(f *os.File, at, size int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, size)
}

// tmpfsFreeBytes returns the free space of f's file system, and whether that is a tmpfs.
func tmpfsFreeBytes(f *os.File) (free int64, isTmpfs bool) {
	var st unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &st) != nil || st.Type != unix.TMPFS_MAGIC {
		return 0, false
	}
	if st.Blocks == 0 { // no size limit
		return math.MaxInt64, true
	}
	return int64(st.Bavail) * st.Bsize, true
}

func linkAt(fromDir *os.File, from string, toDir *os.File, to string) error {
	return unix.Linkat(int(fromDir.Fd()), from, int(toDir.Fd()), to, 0)
}

func linkToPath(fromDir *os.File, from, to string) error {
	return unix.Linkat(int(fromDir.Fd()), from, unix.AT_FDCWD, to, 0)
}

// hardLinkOpenFile replaces dstPath with a hard link to f. The link is made through the file
// descriptor, because the original path may have come to name a different file.
func hardLinkOpenFile(f *os.File, dstPath string) error {
	if err := unix.Linkat(unix.AT_FDCWD, fmt.Sprintf("/proc/self/fd/%d", f.Fd()), unix.AT_FDCWD, dstPath+".link", unix.AT_SYMLINK_FOLLOW); err != nil {
		return err
	}
	return os.Rename(dstPath+".link", dstPath)
}

func setStoreXattr(root *os.Root, name, series string) bool {
	f, err := root.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	if series != "" {
		sum := sha256.Sum256([]byte(series))
		err := unix.Fsetxattr(int(f.Fd()), storeFileXattr, sum[:], unix.XATTR_CREATE)
		if err == nil || errors.Is(err, unix.EEXIST) && isPrivateToSeries(f, series) {
			return true
		}
	}
	return unix.Fsetxattr(int(f.Fd()), storeFileXattr, []byte{1}, 0) == nil
}

// isPrivateToSeries reports whether no task outside a series has ever linked f.
func isPrivateToSeries(f *os.File, series string) bool {
	var value [sha256.Size]byte
	_, err := unix.Fgetxattr(int(f.Fd()), storeFileXattr, value[:])
	if err != nil {
		return errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP)
	}
	return value == sha256.Sum256([]byte(series))
}

// isUnusedFile reports whether a file of the store can be overwritten with another version of a series.
// The kernel grants a write lease only if no other descriptor or mapping has the file open. A lease ignores
// O_PATH descriptors, so a file that other tasks have linked could still reveal the new version to them.
func isUnusedFile(path, series string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || HasOtherLinks(info) {
		return false
	}
	if uid, _ := fileOwner(info); uid != os.Geteuid() || !isPrivateToSeries(f, series) {
		return false
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}

func hasStoreXattr(f *os.File) bool {
	_, err := unix.Fgetxattr(int(f.Fd()), storeFileXattr, nil)
	return err == nil
}
