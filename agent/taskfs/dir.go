package taskfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	removeBatchSize = 1024 // names that RemoveAll reads at a time
	maxRemoveDepth  = 512  // nested directories; each level holds a file descriptor
)

// Dir is an open directory that is used with a task's Access. Its methods behave like those of
// os.Root: names are relative to the directory and cannot lead out of it. All methods except Close
// are safe for concurrent use.
type Dir struct {
	access *Access
	fd     int
	name   string
	// SeenAs, if set, is the path of the directory in the task's view. An absolute link that starts with it stays inside.
	SeenAs string

	isOwn            bool // the directory belongs to the task, so it contains nothing hidden
	isFileSystemRoot bool // absolute paths and links start at the directory
}

// Name returns the path with which the directory was opened.
func (d *Dir) Name() string { return d.name }

// Close closes the directory.
func (d *Dir) Close() error {
	fd := d.fd
	d.fd = -1
	return unix.Close(fd)
}

// do calls f as the task's user with the checked parent directory and the last element of name.
// f must not follow a symbolic link, because the task can replace the element at any time.
func (d *Dir) do(op, name string, follow bool, f func(dir int, last string) error) error {
	if err := AsUser(d.access.user, func() error { return d.at(name, follow, f) }); err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// at is like do for a caller that already runs as the task's user.
func (d *Dir) at(name string, follow bool, f func(dir int, last string) error) error {
	dir, last, err := d.resolve(name, follow)
	if err != nil {
		return err
	}
	defer d.release(dir)
	if !d.isOwn {
		if err := d.access.check(dir, last); err != nil {
			return err
		}
	}
	return retryInterrupted(func() error { return f(dir, last) })
}

// OpenDir opens a directory in d.
func (d *Dir) OpenDir(name string) (*Dir, error) { return d.openDir(name, path.Join(d.name, name)) }

func (d *Dir) openDir(name, fullName string) (*Dir, error) {
	sub := &Dir{access: d.access, name: fullName}
	err := d.do("open", name, true, func(dir int, last string) (err error) {
		sub.fd, err = openDirAt(dir, last)
		return err
	})
	if err != nil {
		return nil, err
	}
	real, err := realPath(sub.fd)
	sub.isOwn = err == nil && d.access.isEntirelyOwn(real)
	return sub, nil
}

// ErrSpecialFile is the error for opening a named pipe, a socket or a device.
var ErrSpecialFile = errors.New("not a regular file or directory")

// OpenFile opens a regular file or a directory like os.OpenFile. It rejects other files unless flag
// includes O_PATH, because a read from such a file can block forever, even with O_NONBLOCK.
func (d *Dir) OpenFile(name string, flag int, perm fs.FileMode) (f *os.File, err error) {
	err = d.do("open", name, flag&(unix.O_EXCL|unix.O_NOFOLLOW) == 0, func(dir int, last string) error {
		fd, err := unix.Openat(dir, last, flag|unix.O_NOFOLLOW|unix.O_CLOEXEC|unix.O_NOCTTY|unix.O_NONBLOCK, uint32(perm.Perm()))
		if errors.Is(err, unix.ENXIO) { // a socket, or a pipe without a reader
			return ErrSpecialFile
		} else if err != nil {
			return err
		}
		var stat unix.Stat_t
		err = unix.Fstat(fd, &stat)
		if kind := stat.Mode & unix.S_IFMT; err == nil && flag&unix.O_PATH == 0 && kind != unix.S_IFREG && kind != unix.S_IFDIR {
			err = ErrSpecialFile
		}
		if err != nil {
			unix.Close(fd)
			return err
		}
		f = os.NewFile(uintptr(fd), path.Join(d.name, name))
		return nil
	})
	return f, err
}

// Resolve is like Stat, and also returns the file's absolute path without symbolic links. After an
// error, the path is resolved only as far as the task can see, and ends with the remaining elements.
func (d *Dir) Resolve(name string) (real string, _ fs.FileInfo, err error) {
	info := &fileInfo{name: path.Base(name)}
	err = AsUser(d.access.user, func() (err error) {
		var dir int
		var last string
		if dir, last, real, err = d.resolveStepwise(name, true); err != nil {
			return err
		}
		defer d.release(dir)
		if err := d.access.check(dir, last); err != nil {
			return err
		}
		return retryInterrupted(func() error { return info.load(dir, last) })
	})
	if err != nil {
		return real, nil, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	return real, info, nil
}

// Stat describes a file, and follows a symbolic link.
func (d *Dir) Stat(name string) (fs.FileInfo, error) { return d.stat(name, true) }

// Lstat describes a file or a symbolic link.
func (d *Dir) Lstat(name string) (fs.FileInfo, error) { return d.stat(name, false) }

func (d *Dir) stat(name string, follow bool) (fs.FileInfo, error) {
	info := &fileInfo{name: path.Base(name)}
	if d.isOwn && d.statInOwnDir(name, info) && !(follow && info.Mode()&fs.ModeSymlink != 0) {
		return info, nil
	}
	if err := d.do("stat", name, follow, info.load); err != nil {
		return nil, err
	}
	return info, nil
}

// statInOwnDir loads info without changing the thread's IDs, if the task's user owns the directory
// that contains name. An owner can always grant itself access. Scans consist mostly of this call,
// and changing the IDs costs more than the call itself.
func (d *Dir) statInOwnDir(name string, info *fileInfo) (ok bool) {
	dir, last, ok := d.resolveWithoutLinks(name)
	if !ok {
		return false
	}
	defer d.release(dir)
	var parent unix.Stat_t
	if user := d.access.user; user != nil && (unix.Fstat(dir, &parent) != nil || parent.Uid != user.Uid) {
		return false
	}
	return info.load(dir, last) == nil
}

// Readdir is like dir.Readdir, for a directory that d has opened. It omits hidden files.
func (d *Dir) Readdir(dir *os.File, n int) (infos []fs.FileInfo, err error) {
	err = AsUser(d.access.user, func() (err error) {
		infos, err = dir.Readdir(n)
		infos = slices.DeleteFunc(infos, func(i fs.FileInfo) bool { return !d.isOwn && d.access.check(int(dir.Fd()), i.Name()) != nil })
		return err
	})
	return infos, err
}

// Readlink returns the target of a symbolic link.
func (d *Dir) Readlink(name string) (target string, err error) {
	err = d.do("readlink", name, false, func(dir int, last string) (err error) {
		target, err = readlinkAt(dir, last)
		return err
	})
	return target, err
}

// MkdirAll creates a directory and its missing parents.
func (d *Dir) MkdirAll(name string, perm fs.FileMode) error {
	info, err := d.Stat(name)
	if err == nil && info.IsDir() {
		return nil
	}
	if parent := path.Dir(name); errors.Is(err, fs.ErrNotExist) && parent != name {
		if err := d.MkdirAll(parent, perm); err != nil {
			return err
		}
	}
	return d.do("mkdir", name, false, func(dir int, last string) error { return unix.Mkdirat(dir, last, uint32(perm.Perm())) })
}

// Symlink creates name as a symbolic link to target.
func (d *Dir) Symlink(target, name string) error {
	return d.do("symlink", name, false, func(dir int, last string) error { return unix.Symlinkat(target, dir, last) })
}

// Link creates to as a hard link to from.
func (d *Dir) Link(from, to string) error { return d.LinkFrom(d, from, to) }

// LinkFrom is like Link for a file in another directory of the same task.
func (d *Dir) LinkFrom(source *Dir, from, to string) error {
	return source.do("link", from, false, func(fromDir int, fromLast string) error {
		return d.at(to, false, func(dir int, last string) error { return unix.Linkat(fromDir, fromLast, dir, last, 0) })
	})
}

// Rename renames from to to.
func (d *Dir) Rename(from, to string) error {
	return d.do("rename", from, false, func(fromDir int, fromLast string) error {
		return d.at(to, false, func(dir int, last string) error { return unix.Renameat(fromDir, fromLast, dir, last) })
	})
}

// SetPermissions changes the permissions of a file that OpenFile has created. A file server may map root
// to another user, so the change needs the task's user too. A file system with fixed permissions is no error.
func (d *Dir) SetPermissions(f *os.File, perm fs.FileMode) error {
	err := AsUser(d.access.user, func() error { return f.Chmod(perm) })
	if errors.Is(err, unix.EPERM) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// SetModified sets the modification time of a file or link, in Unix nanoseconds.
func (d *Dir) SetModified(name string, modified int64) error {
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(modified)}
	return d.do("utimes", name, false, func(dir int, last string) error { return unix.UtimesNanoAt(dir, last, times, unix.AT_SYMLINK_NOFOLLOW) })
}

// RemoveEmptyDir removes a directory if it is empty.
func (d *Dir) RemoveEmptyDir(name string) error {
	return d.do("rmdir", name, false, func(dir int, last string) error { return unix.Unlinkat(dir, last, unix.AT_REMOVEDIR) })
}

// RemoveAll removes name and everything under it. A missing name is no error.
func (d *Dir) RemoveAll(name string) error {
	err := d.do("remove", name, false, func(dir int, last string) error { return d.removeAt(dir, last, maxRemoveDepth) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (d *Dir) removeAt(parent int, name string, depth int) error {
	if name == "." || depth == 0 {
		return unix.EINVAL
	}
	if err := unix.Unlinkat(parent, name, 0); !errors.Is(err, unix.EISDIR) {
		return err
	}
	fd, err := unix.Openat(parent, name, dirFlags&^unix.O_PATH, 0)
	if err != nil {
		return err
	}
	list := os.NewFile(uintptr(fd), name)
	defer list.Close()
	sub := &Dir{access: d.access, fd: fd, isOwn: d.isOwn}
	for {
		names, err := list.Readdirnames(removeBatchSize)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		for _, child := range names {
			err := sub.at(child, false, func(dir int, last string) error { return sub.removeAt(dir, last, depth-1) })
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if len(names) < removeBatchSize {
			return unix.Unlinkat(parent, name, unix.AT_REMOVEDIR)
		}
		// Removing entries can reorder the directory, so read the next batch from the start.
		if _, err := list.Seek(0, io.SeekStart); err != nil {
			return err
		}
	}
}

// IsWritable reports whether the user can write to an existing file or directory.
func (d *Dir) IsWritable(name string) bool {
	return d.do("access", name, true, func(dir int, last string) error {
		return unix.Faccessat(dir, last, unix.W_OK, unix.AT_EACCESS)
	}) == nil
}
