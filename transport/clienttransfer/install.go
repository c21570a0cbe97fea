package clienttransfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"llmos/transport/chunk"
)

const compareBufferBytes = 256 << 10 // buffer size per file when comparing two files

// hasUnixModes reports whether local files have permission bits that can match those of content.
const hasUnixModes = runtime.GOOS != "windows"

// permMatches reports whether a local file needs no change to have the given permissions.
func permMatches(info fs.FileInfo, perm fs.FileMode) bool {
	return !hasUnixModes || info.Mode().Perm() == perm
}

// isRealDir reports whether path is a directory and not a symbolic link to one.
func isRealDir(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

// withWritableDir calls change while the owner has full access to dir. An earlier pull creates a
// read-only directory if the artifact has one.
func withWritableDir(dir string, change func() error) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	// The chmod fails for another user's directory, which may be writable nevertheless.
	if info.Mode().Perm()&0o700 == 0o700 || os.Chmod(dir, info.Mode()|0o700) != nil {
		return change()
	}
	return errors.Join(change(), os.Chmod(dir, info.Mode()))
}

// checkTreeConflicts returns an error if installTree would have to replace a directory that may not
// be deleted.
func (o *syncOperation) checkTreeConflicts(from, to string) error {
	if !isRealDir(to) {
		return nil
	}
	if !isRealDir(from) {
		return o.checkDirReplaceable(to)
	}
	entries, err := os.ReadDir(from)
	for i := 0; err == nil && i < len(entries); i++ {
		err = o.checkTreeConflicts(filepath.Join(from, entries[i].Name()), filepath.Join(to, entries[i].Name()))
	}
	return err
}

// installTree moves the file or directory at from to the path to. If both are directories, the
// entries are merged into the existing directory. installTree descends only into real directories,
// so no write follows a symbolic link.
func (o *syncOperation) installTree(ctx context.Context, from, to string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	info, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return o.installFile(from, to, info)
	}
	if !isRealDir(to) {
		if err := os.Remove(to); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := renameReadOnly(from, to); !errors.Is(err, syscall.EXDEV) {
			return err
		}
		if err := os.Mkdir(to, 0o700); err != nil {
			return err
		}
	}
	if err := os.Chmod(from, 0o700); err != nil { // The source directory may be read-only.
		return err
	}
	err = withWritableDir(to, func() error {
		entries, err := os.ReadDir(from)
		for i := 0; err == nil && i < len(entries); i++ {
			err = o.installTree(ctx, filepath.Join(from, entries[i].Name()), filepath.Join(to, entries[i].Name()))
		}
		return err
	})
	if err != nil || to == o.Dest { // The user controls who can access the destination.
		return err
	}
	return setDirPermissions(to, info.Mode().Perm())
}

// setDirPermissions sets the permission bits of dir and keeps its setgid and sticky bits. Another
// user's directory, such as a mount point, stays unchanged.
func setDirPermissions(dir string, perm fs.FileMode) error {
	info, err := os.Lstat(dir)
	if err != nil || info.Mode().Perm() == perm {
		return err
	}
	if err := os.Chmod(dir, info.Mode()&^fs.ModePerm|perm); !errors.Is(err, syscall.EPERM) {
		return err
	}
	return nil
}

// renameReadOnly renames a file or directory. Moving a directory requires write permission on it,
// so a read-only directory is made writable for the rename.
func renameReadOnly(from, to string) error {
	info, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if !info.IsDir() || info.Mode().Perm()&0o200 != 0 {
		return os.Rename(from, to)
	}
	if err := os.Chmod(from, info.Mode().Perm()|0o200); err != nil {
		return err
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return os.Chmod(to, info.Mode().Perm())
}

func (o *syncOperation) installFile(from, to string, info fs.FileInfo) error {
	existing, err := os.Lstat(to)
	switch {
	case err == nil && existing.IsDir():
		if err := o.checkDirReplaceable(to); err != nil {
			return err
		}
		if err := removeTree(to); err != nil {
			return err
		}
	case err == nil && o.Manifest.IsPacked() && filesEqual(from, to, info, existing):
		return nil
	case err == nil && !hasUnixModes && existing.Mode().IsRegular():
		_ = os.Chmod(to, 0o600) // Windows does not replace a read-only file
	}
	err = os.Rename(from, to)
	if !errors.Is(err, syscall.EXDEV) {
		return err
	}
	return copyAcrossFilesystems(from, filepath.Join(filepath.Dir(to), stagingName(o.Manifest.Digest())), to, info)
}

// copyAcrossFilesystems copies a file or symlink to tmpPath, which is next to the destination, and
// then renames the copy.
func copyAcrossFilesystems(from, tmpPath, to string, info fs.FileInfo) error {
	_ = os.Remove(tmpPath) // left by an interrupted pull
	defer os.Remove(tmpPath)
	if info.Mode()&fs.ModeSymlink != 0 {
		text, err := os.Readlink(from)
		if err != nil {
			return err
		}
		if err := os.Symlink(text, tmpPath); err != nil {
			return err
		}
		return os.Rename(tmpPath, to)
	}
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(tmpPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if err = errors.Join(err, out.Chmod(info.Mode().Perm()), out.Close()); err != nil {
		return fmt.Errorf("cannot copy the file to %s: %w", to, err)
	}
	return os.Rename(tmpPath, to)
}

// filesEqual reports whether two files or symlinks have the same mode and content.
func filesEqual(a, b string, of, other fs.FileInfo) bool {
	if of.Mode() != other.Mode() || of.Size() != other.Size() {
		return false
	}
	if of.Mode()&fs.ModeSymlink != 0 {
		x, err := os.Readlink(a)
		y, yerr := os.Readlink(b)
		return err == nil && yerr == nil && x == y
	}
	one, err := os.Open(a)
	if err != nil {
		return false
	}
	defer one.Close()
	two, err := os.Open(b)
	if err != nil {
		return false
	}
	defer two.Close()
	size := min(compareBufferBytes, of.Size()+1)
	x, y := make([]byte, size), make([]byte, size)
	for {
		n, err := io.ReadFull(one, x)
		k, _ := io.ReadFull(two, y)
		if !bytes.Equal(x[:n], y[:k]) {
			return false
		}
		if err != nil {
			return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		}
	}
}

// removeUnlisted removes everything under top/relPath whose path relative to top is not in names.
// Mount points and their contents are kept, because the data there does not belong to this
// directory.
func removeUnlisted(top, relPath string, names map[string]bool) error {
	entries, err := os.ReadDir(filepath.Join(top, relPath))
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(relPath, e.Name())
		switch {
		case !names[chunk.LocalNameKey(filepath.ToSlash(path))]:
			err = withWritableDir(filepath.Join(top, relPath), func() error { return removeTree(filepath.Join(top, path)) })
		case e.IsDir():
			err = removeUnlisted(top, path, names)
		}
		if err != nil {
			return fmt.Errorf("cannot delete files that are not in the artifact: %w", err)
		}
	}
	return nil
}

// removeTree removes path recursively, if it exists. It follows no symbolic links and keeps mount
// points.
func removeTree(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// The final "." resolves a parent that is a symbolic link.
	return removeWithinMount(path, mountID(filepath.Dir(path)+"/."))
}

// removeWithinMount removes path recursively, skipping directories that are not on the given mount.
func removeWithinMount(path string, mount uint64) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if info.IsDir() {
		if mountID(path) != mount {
			return nil
		}
		err := withWritableDir(path, func() error {
			entries, err := os.ReadDir(path)
			for _, e := range entries {
				err = errors.Join(err, removeWithinMount(filepath.Join(path, e.Name()), mount))
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	// The directory contains a mount point.
	if err = os.Remove(path); errors.Is(err, syscall.ENOTEMPTY) {
		return nil
	}
	return err
}
