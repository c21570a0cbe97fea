package taskfs

import (
	"errors"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// maxSymlinks is the kernel's limit on the symbolic links in one path.
const maxSymlinks = 40

const dirFlags = unix.O_PATH | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC

var errEscapes = errors.New("path escapes from parent")

// resolve opens the directory that contains the last element of name, and returns that element. If
// follow is set, the element was no symbolic link during the call. The caller must release the
// directory.
//
// os.Root is not used because it needs read permission on every directory of a path.
func (d *Dir) resolve(name string, follow bool) (dir int, last string, err error) {
	if dir, last, ok := d.resolveWithoutLinks(name); ok {
		if !follow || !isSymlink(dir, last) {
			return dir, last, nil
		}
		d.release(dir)
	}
	open := []int{d.fd} // the directories from d to the current position
	leave := func(keep int) {
		for _, fd := range open[keep:] {
			d.release(fd)
		}
		open = open[:keep]
	}
	defer leave(0)
	if path.IsAbs(name) && !d.isFileSystemRoot {
		return -1, "", errEscapes
	}
	last = "."
	for rest, links := splitPath(name), 0; len(rest) > 0; {
		element, at := rest[0], open[len(open)-1]
		rest = rest[1:]
		switch {
		case element == ".." && len(open) == 1 && !d.isFileSystemRoot:
			return -1, "", errEscapes
		case element == "..":
			leave(max(len(open)-1, 1))
		case (follow || len(rest) > 0) && isSymlink(at, element):
			// Only the text of a link is used, so a link in /proc cannot enter another mount namespace.
			target, err := readlinkAt(at, element)
			switch links++; {
			case err != nil:
				return -1, "", err
			case links > maxSymlinks:
				return -1, "", unix.ELOOP
			case path.IsAbs(target) && !d.isFileSystemRoot:
				return -1, "", errEscapes
			case path.IsAbs(target):
				leave(1)
			}
			rest = append(splitPath(target), rest...)
		case len(rest) == 0:
			last = element
		default:
			fd, err := openDirAt(at, element)
			if err != nil {
				return -1, "", err
			}
			open = append(open, fd)
		}
	}
	dir, open = open[len(open)-1], open[:len(open)-1]
	return dir, last, nil
}

// resolveWithoutLinks is the fast case of resolve. It fails if the parent directories include a
// symbolic link, or if the kernel is older than Linux 5.6.
func (d *Dir) resolveWithoutLinks(name string) (dir int, last string, ok bool) {
	parent, last := path.Split(name)
	if last == "" || last == ".." {
		return -1, "", false
	}
	if parent == "" {
		return d.fd, last, true
	}
	dir, err := unix.Openat2(d.fd, parent, &unix.OpenHow{Flags: dirFlags, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
	return dir, last, err == nil
}

// release closes a directory that resolve returned.
func (d *Dir) release(fd int) {
	if fd != d.fd {
		unix.Close(fd)
	}
}

func splitPath(name string) []string {
	return slices.DeleteFunc(strings.Split(name, "/"), func(element string) bool { return element == "" || element == "." })
}

func isSymlink(dir int, name string) bool {
	_, err := unix.Readlinkat(dir, name, make([]byte, 1))
	return err == nil
}

func readlinkAt(dir int, name string) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(dir, name, buf)
	return string(buf[:max(n, 0)]), err
}

func openDirAt(dir int, name string) (fd int, err error) {
	err = retryInterrupted(func() error {
		fd, err = unix.Openat(dir, name, dirFlags, 0)
		return err
	})
	return fd, err
}

// retryInterrupted repeats f after EINTR, which network file systems return despite SA_RESTART.
func retryInterrupted(f func() error) error {
	for {
		if err := f(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
