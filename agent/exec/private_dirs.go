package exec

import (
	"io/fs"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file creates a task's private directories and changes their owner. The task's user may
// already be able to write to an outer directory, and uploaded code can contain links. Paths below
// the outermost directory are therefore resolved without leaving that directory.

// inOutermostDir calls f with the first of dirs that contains path, and with the path relative to
// that directory. It returns false if no directory contains path.
func inOutermostDir(dirs []string, path string, f func(root *os.Root, rel string) error) (found bool, err error) {
	for _, dir := range dirs {
		if rel, isBelow := strings.CutPrefix(path, dir+"/"); isBelow {
			root, err := os.OpenRoot(dir)
			if err != nil {
				return true, err
			}
			defer root.Close()
			return true, f(root, rel)
		}
	}
	return false, nil
}

// mkdirPrivate creates path, which is one of dirs.
func mkdirPrivate(dirs []string, path string) error {
	if nested, err := inOutermostDir(dirs, path, func(root *os.Root, rel string) error { return root.Mkdir(rel, 0o700) }); nested {
		return err
	}
	return os.Mkdir(path, 0o700)
}

// chownPrivate makes user the owner of path. Below one of dirs, it changes only a directory, because
// a file could be a hard link to a file of another user.
func chownPrivate(dirs []string, path string, user *syscall.Credential) error {
	nested, err := inOutermostDir(dirs, path, func(root *os.Root, rel string) error {
		if info, err := root.Lstat(rel); err != nil || info.Mode()&fs.ModeSymlink != 0 { // the link to the tmpfs needs no owner
			return err
		}
		dir, err := root.OpenFile(rel, os.O_RDONLY|unix.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer dir.Close()
		return dir.Chown(int(user.Uid), int(user.Gid))
	})
	if nested {
		return err
	}
	return os.Lchown(path, int(user.Uid), int(user.Gid))
}
