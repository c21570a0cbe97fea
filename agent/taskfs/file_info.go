package taskfs

import (
	"io/fs"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// fileInfo implements fs.FileInfo for the result of fstatat(2). Mode omits the setuid, setgid and
// sticky bits.
type fileInfo struct {
	name string
	stat syscall.Stat_t
}

func (f *fileInfo) load(dir int, name string) error {
	// Both types mirror the kernel's struct stat.
	return unix.Fstatat(dir, name, (*unix.Stat_t)(unsafe.Pointer(&f.stat)), unix.AT_SYMLINK_NOFOLLOW)
}

func (f *fileInfo) Name() string       { return f.name }
func (f *fileInfo) Size() int64        { return f.stat.Size }
func (f *fileInfo) ModTime() time.Time { return time.Unix(f.stat.Mtim.Unix()) }
func (f *fileInfo) IsDir() bool        { return f.Mode().IsDir() }
func (f *fileInfo) Sys() any           { return &f.stat }

func (f *fileInfo) Mode() fs.FileMode {
	perm := fs.FileMode(f.stat.Mode).Perm()
	switch f.stat.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		return perm
	case unix.S_IFDIR:
		if f.stat.Mode&unix.S_ISGID != 0 {
			perm |= fs.ModeSetgid
		}
		if f.stat.Mode&unix.S_ISVTX != 0 {
			perm |= fs.ModeSticky
		}
		return perm | fs.ModeDir
	case unix.S_IFLNK:
		return perm | fs.ModeSymlink
	case unix.S_IFIFO:
		return perm | fs.ModeNamedPipe
	case unix.S_IFSOCK:
		return perm | fs.ModeSocket
	}
	return perm | fs.ModeDevice
}
