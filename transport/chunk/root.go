package chunk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"
)

// This file opens the files that are added to a store.

// Root is a directory whose methods accept only names that stay inside the directory. *os.Root
// implements Root. The agent uses an implementation that has only the rights of a task.
type Root interface {
	Name() string
	Lstat(name string) (fs.FileInfo, error)
	Stat(name string) (fs.FileInfo, error)
	Readlink(name string) (string, error)
	OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error)
}

func unsupportedSourceError(format string, args ...any) error {
	return DetailedError{Kind: ErrUnsupportedSource, Detail: fmt.Errorf(format, args...)}
}

// sourceReadError classifies a read error: a permission error is ErrUnsupportedSource, and any
// other error is ErrSourceChanged.
func sourceReadError(dstPath string, err error) error {
	if errors.Is(err, ErrUnsupportedSource) { // the Root has classified the error
		return err
	}
	if _, fromKernel := errors.AsType[syscall.Errno](err); !fromKernel && errors.Is(err, fs.ErrPermission) {
		return unsupportedSourceError("%v", err) // the Root has rejected the path
	}
	if errors.Is(err, fs.ErrPermission) {
		return unsupportedSourceError("no permission to read %s; grant access with chmod u+rX", dstPath)
	}
	return fmt.Errorf("%w: %s: %w", ErrSourceChanged, dstPath, err)
}

// ReadDirNames returns at most limit names from the directory dir under root, sorted.
func ReadDirNames(root Root, dir string, limit int) ([]string, error) {
	d, err := root.OpenFile(dir, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK in case dir is a named pipe
	if err != nil {
		return nil, err
	}
	defer d.Close()
	names, err := d.Readdirnames(limit)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	slices.Sort(names)
	return names, err
}

// IsSymlinkEscape reports whether err, from opening name, was caused by a symbolic link that points
// outside root.
func IsSymlinkEscape(root Root, name string, err error) bool {
	if err == nil {
		return false
	}
	for at := name; at != "." && at != "/"; at = path.Dir(at) {
		if info, lerr := root.Lstat(at); lerr == nil && info.Mode()&fs.ModeSymlink != 0 {
			return !errors.Is(err, fs.ErrNotExist)
		}
	}
	return false
}

// CheckOwner returns an error unless the user owns f, or a store has linked f into the user's directory. A task can
// link another user's file that it cannot read. A negative uid allows any owner.
func CheckOwner(f *os.File, uid int) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if owner, ok := fileOwner(info); ok && uid >= 0 && owner != uid && !hasStoreXattr(f) {
		return errors.New("the file is not owned by the task's user")
	}
	return nil
}
