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

// ErrEscapes is the error for a name that leads out of its Dir.
var ErrEscapes = errors.New("path escapes from parent")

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
	dir, last, _, err = d.resolveStepwise(name, follow)
	return dir, last, err
}

// resolveStepwise is the general case of resolve, and checks each element before it looks up the
// element. It also returns the real path of name. After an error, that path ends with the
// unresolved elements.
func (d *Dir) resolveStepwise(name string, follow bool) (dir int, last, real string, err error) {
	open := []int{d.fd} // the directories from d to the current position
	paths := []string{"/"}
	if !d.isFileSystemRoot {
		if path.IsAbs(name) {
			return -1, "", name, ErrEscapes
		}
		if paths[0], err = realPath(d.fd); err != nil {
			return -1, "", name, err
		}
	}
	leave := func(keep int) {
		for _, fd := range open[keep:] {
			d.release(fd)
		}
		open, paths = open[:keep], paths[:keep]
	}
	defer leave(0)
	last = "."
	for rest, links := splitPath(name), 0; len(rest) > 0; {
		element, at, atPath := rest[0], open[len(open)-1], paths[len(open)-1]
		next, unresolved := path.Join(atPath, element), rest
		rest = rest[1:]
		if !d.isOwn && element != ".." {
			if err = rejectProcfs(at); err == nil && !d.access.canTraverse(next) {
				err = ErrHidden
			}
		}
		switch {
		case err != nil:
		case element == ".." && len(open) == 1 && !d.isFileSystemRoot:
			err = ErrEscapes
		case element == "..":
			leave(max(len(open)-1, 1))
		case (follow || len(rest) > 0) && isSymlink(at, element):
			// Only the text of a link is used, so a link in /proc cannot enter another mount namespace.
			var target string
			target, err = readlinkAt(at, element)
			switch links++; {
			case err != nil:
			case links > maxSymlinks:
				err = unix.ELOOP
			case d.SeenAs != "" && strings.HasPrefix(target, d.SeenAs+"/"):
				target = target[len(d.SeenAs):]
				leave(1)
			case path.IsAbs(target) && !d.isFileSystemRoot:
				err = ErrEscapes
			case path.IsAbs(target):
				leave(1)
			}
			rest = append(splitPath(target), rest...)
		case len(rest) == 0:
			last = element
		default:
			var fd int
			fd, err = openDirAt(at, element)
			// The sandbox replaces a hidden directory, so the directory's mode does not apply to the task.
			if errors.Is(err, unix.EACCES) && d.access.isHidden(atPath) {
				err = asProcess(d.access.user, func() (err error) { fd, err = openDirAt(at, element); return err })
			}
			if err == nil {
				open, paths = append(open, fd), append(paths, next)
			}
		}
		if err != nil {
			return -1, "", strings.TrimSuffix(atPath, "/") + "/" + strings.Join(unresolved, "/"), err
		}
	}
	dir, open = open[len(open)-1], open[:len(open)-1]
	return dir, last, path.Join(paths[len(open)], last), nil
}

// resolveWithoutLinks is the fast case of resolve. It fails if the parent directories include a
// symbolic link, or if the kernel is older than Linux 5.6. It also fails for "..", because the result
// would show whether the preceding element exists in a hidden directory.
func (d *Dir) resolveWithoutLinks(name string) (dir int, last string, ok bool) {
	if d.isFileSystemRoot {
		name = strings.TrimLeft(name, "/")
	}
	parent, last := path.Split(name)
	if last == "" || strings.Contains(name, "..") {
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
