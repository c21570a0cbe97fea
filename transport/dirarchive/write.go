package dirarchive

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"llmos/transport/chunk"
)

// This file writes the bytes of pieces.

// ErrChanged means that a program has removed, replaced or truncated an entry since Walk found it.
var ErrChanged = errors.New("the file changed while llmos was reading it")

func readError(name string, err error) error {
	if pathErr, isPathError := err.(*fs.PathError); isPathError {
		err = pathErr.Err
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.EINVAL) || errors.Is(err, io.EOF) {
		err = ErrChanged
	}
	return fmt.Errorf("cannot read %q: %w", name, err)
}

// Files opens the files of a directory that Walk has divided.
type Files struct {
	Root *os.Root
	// If set, BeforeRead is called with each open file.
	BeforeRead func(*os.File) error
}

// open returns the file that Walk has found. A running program could substitute a pipe, or a link to a file
// that the walk would have rejected.
func (files Files) open(name string, inode uint64) (*os.File, error) {
	f, err := files.Root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		if info, statErr := files.Root.Lstat(name); statErr != nil || !isSameFile(info, inode) {
			err = ErrChanged
		}
		return nil, readError(name, err)
	}
	info, err := f.Stat()
	if err == nil && !isSameFile(info, inode) {
		err = ErrChanged
	}
	if err == nil && files.BeforeRead != nil {
		err = files.BeforeRead(f)
	}
	if err != nil {
		_ = f.Close()
		return nil, readError(name, err)
	}
	return f, nil
}

func isSameFile(info fs.FileInfo, inode uint64) bool {
	return info.Mode().IsRegular() && identify(info).inode == inode
}

// Slot returns the path of the first entry of p, with a mark for the kind of piece. Unlike the name, the slot
// stays the same when the piece's files change.
func (p *Piece) Slot() string {
	if p.DataPath != "" {
		return p.DataPath + "/" + dataSuffix
	}
	return p.entries[0].header.Name + "/" + packSuffix
}

// Paths returns the paths of the entries of a pack, or nil for the data of a large file.
func (p *Piece) Paths() (paths []string) {
	for _, e := range p.entries {
		paths = append(paths, e.header.Name)
	}
	return paths
}

// WriteFile makes the file at path equal to p, and returns its size. For the data of a large file, it writes
// only the blocks that differ, so a second call with the same path costs little.
func (p *Piece) WriteFile(ctx context.Context, files Files, path string) (int64, error) {
	out, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return 0, err
	}
	defer out.Close()
	if p.DataPath != "" {
		err = p.writeData(ctx, files, out)
	} else {
		err = p.writePack(files, out)
	}
	if err != nil {
		return 0, err
	}
	info, err := out.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), out.Close()
}

func (p *Piece) writeData(ctx context.Context, files Files, out *os.File) error {
	in, err := files.open(p.DataPath, p.inode)
	if err != nil {
		return err
	}
	defer in.Close()
	err = chunk.MirrorFile(ctx, out, in, p.Size)
	if errors.Is(err, io.EOF) {
		return readError(p.DataPath, err)
	}
	return err
}

func (p *Piece) writePack(files Files, out *os.File) error {
	if err := out.Truncate(0); err != nil {
		return err
	}
	sparse := chunk.NewSparseWriter(out)
	buffered := bufio.NewWriterSize(sparse, 256<<10)
	archive := tar.NewWriter(buffered)
	buf := make([]byte, 64<<10)
	for _, e := range p.entries {
		if err := archive.WriteHeader(e.header); err != nil {
			return fmt.Errorf("cannot archive %q: %w", e.header.Name, err)
		}
		if e.header.Size == 0 {
			continue
		}
		if err := e.copyData(files, archive, buf); err != nil {
			return err
		}
	}
	if err := archive.Close(); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	return sparse.Finish()
}

func (e packEntry) copyData(files Files, out io.Writer, buf []byte) error {
	in, err := files.open(e.source, e.file.inode)
	if err != nil {
		return err
	}
	defer in.Close()
	n, err := io.CopyBuffer(out, io.NewSectionReader(in, 0, e.header.Size), buf)
	if err != nil {
		return fmt.Errorf("cannot archive %q: %w", e.source, err)
	}
	if n < e.header.Size {
		return readError(e.source, ErrChanged)
	}
	return nil
}

// WriteDir writes the archive of root into the existing directory dest.
func WriteDir(ctx context.Context, root *os.Root, o WalkOptions, dest string) error {
	return Walk(ctx, root, o, func(p *Piece) error {
		_, err := p.WriteFile(ctx, Files{Root: root}, filepath.Join(dest, p.Name))
		return err
	})
}
