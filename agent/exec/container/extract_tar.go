package container

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
)

// ExtractTar extracts the archive of a single container path into the directory into, renaming the
// top-level entry to name. Links in the archive cannot cause writes outside the directory. The
// files are assigned to uid and gid, unless uid is negative.
func ExtractTar(archive io.Reader, into *os.Root, name string, uid, gid int) error {
	if err := into.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	// The agent reads the files as the task's user, whom the umask may exclude from the parents.
	for dir := path.Dir(name); dir != "." && uid >= 0; dir = path.Dir(dir) {
		if err := into.Lchown(dir, uid, gid); err != nil {
			return err
		}
	}
	files := tar.NewReader(archive)
	first := ""
	place := func(inside string) string { return path.Join(name, strings.TrimPrefix(path.Clean(inside), first)) }
	for {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if first == "" {
			first = path.Clean(h.Name)
		}
		at := place(h.Name)
		if err := extractTarEntry(files, h, into, at, place); err != nil {
			return fmt.Errorf("%s: %w", at, err)
		}
		if uid >= 0 {
			if err := into.Lchown(at, uid, gid); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
}

// extractTarEntry extracts a file, directory or link. Other types, such as sockets, have no content
// and are skipped.
func extractTarEntry(files io.Reader, h *tar.Header, into *os.Root, at string, place func(string) string) error {
	mode := h.FileInfo().Mode().Perm()
	switch h.Typeflag {
	case tar.TypeDir:
		if err := into.Mkdir(at, mode|0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	case tar.TypeReg:
		f, err := into.OpenFile(at, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, files)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		return into.Chtimes(at, h.ModTime, h.ModTime)
	case tar.TypeSymlink:
		return into.Symlink(h.Linkname, at)
	case tar.TypeLink:
		return into.Link(place(h.Linkname), at)
	}
	return nil
}
