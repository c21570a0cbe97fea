package container

import (
	"archive/tar"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"

	"llmos/agent/taskfs"
)

const maxArchiveDepth = 500 // nested directories

// WriteTar writes the file or directory name as an archive for ExtractTar. Symbolic links are kept
// as links. Sockets, pipes and devices are omitted.
func WriteTar(w io.Writer, from *taskfs.Dir, name string) error {
	archive := tar.NewWriter(w)
	if err := writeTarEntry(archive, from, name, maxArchiveDepth); err != nil {
		return err
	}
	return archive.Close()
}

func writeTarEntry(archive *tar.Writer, from *taskfs.Dir, name string, depth int) error {
	info, err := from.Lstat(name)
	if err != nil {
		return err
	}
	h := &tar.Header{Name: "top/" + name, Mode: int64(info.Mode().Perm()), ModTime: info.ModTime()}
	switch {
	case depth == 0:
		return fmt.Errorf("%s is more than %d directories deep", name, maxArchiveDepth)
	case info.Mode()&fs.ModeSymlink != 0:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = from.Readlink(name); err != nil {
			return err
		}
		return archive.WriteHeader(h)
	case info.IsDir():
		h.Typeflag = tar.TypeDir
	case info.Mode().IsRegular():
		h.Typeflag, h.Size = tar.TypeReg, info.Size()
	default:
		return nil
	}
	f, err := from.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := archive.WriteHeader(h); err != nil {
		return err
	}
	if !info.IsDir() {
		_, err := io.Copy(archive, f)
		return err
	}
	children, err := f.Readdirnames(-1)
	for i := 0; i < len(children) && err == nil; i++ {
		err = writeTarEntry(archive, from, path.Join(name, children[i]), depth-1)
	}
	return err
}
