package chunk

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// A directory that is too large for a manifest is stored and transferred as packs. Packs are
// numbered tar archives, and are the only files in a directory whose name includes the number of
// packed files. The manifest stays short, so a node that stores or fetches the content needs no
// memory for a million paths.
const (
	packDirPrefix  = ".llmos-files-"
	packSuffix     = ".tar"
	smallPackBytes = 16 << 20  // a pack ends once it reaches this size; small enough to shard among tasks
	largePackBytes = 256 << 20 // the limit after maxSmallPacks packs, so that the largest content fits in a manifest
	maxSmallPacks  = 1000
	tarBlockSize   = 512
	maxPackDepth   = 500 // nested directories; each level holds a file descriptor
)

// errTooManyEntries means that a manifest cannot list the source, so the source has to be packed.
var errTooManyEntries = unsupportedSourceError("there are more than %d files and directories", MaxEntries)

// packedFileCount returns the number of files inside the content's packs, and whether the content
// is packed.
func (m *Manifest) packedFileCount() (files int, is bool) {
	if len(m.Entries) < 3 || !m.Entries[1].Dir {
		return 0, false
	}
	within := m.Entries[1].Path
	number, is := strings.CutPrefix(within, m.Name()+"/"+packDirPrefix)
	files, err := strconv.Atoi(number)
	for _, e := range m.Entries[2:] {
		is = is && !e.Dir && path.Dir(e.Path) == within && strings.HasSuffix(e.Path, packSuffix)
	}
	return files, is && err == nil && files >= 0
}

// packWriter writes a directory tree into packs.
type packWriter struct {
	src         Source
	dir         string                 // output directory
	ensureSpace func(need int64) error // frees space before need bytes are written; may be nil
	out         *os.File
	buffered    *bufio.Writer // buffers out, because most files are tiny
	tar         *tar.Writer
	size        int64 // size of the current pack
	packs       int
	files       int
	ancestors   []*tar.Header // directories that enclose the next file; every pack starts with these headers
	buf         []byte
}

// writePacks writes the directory src as packs into a directory of the same name under dst.
func writePacks(ctx context.Context, src Source, dst string, ensureSpace func(int64) error) error {
	name := path.Base(src.Path)
	p := &packWriter{src: src, dir: filepath.Join(dst, name, packDirPrefix), ensureSpace: ensureSpace, buffered: bufio.NewWriterSize(nil, MaxSize), buf: make([]byte, MaxSize)}
	if err := os.MkdirAll(p.dir, 0o755); err != nil {
		return err
	}
	err := p.writeDir(ctx, src.Path, name)
	if err == nil {
		err = p.finishPack()
	} else if p.out != nil {
		p.out.Close()
	}
	if err != nil {
		return err
	}
	return os.Rename(p.dir, p.dir+strconv.Itoa(p.files))
}

// writeDir writes a directory recursively. at is the directory's path relative to the source's
// root, and dstPath is the path in the content.
func (p *packWriter) writeDir(ctx context.Context, at, dstPath string) error {
	dir, err := p.src.Root.OpenFile(at, os.O_RDONLY|openDirFlag, 0)
	if err != nil {
		return sourceReadError(dstPath, err)
	}
	defer dir.Close()
	info, err := dir.Stat()
	if err != nil {
		return sourceReadError(dstPath, err)
	}
	head := &tar.Header{Typeflag: tar.TypeDir, Name: dstPath + "/", Mode: int64(info.Mode().Perm())}
	if len(p.ancestors) == maxPackDepth {
		return unsupportedSourceError("%s is nested more than %d directories deep", dstPath, maxPackDepth)
	}
	if err := p.writeHeader(head); err != nil {
		return err
	}
	p.ancestors = append(p.ancestors, head)
	defer func() { p.ancestors = p.ancestors[:len(p.ancestors)-1] }()
	return forEachDirEntryName(dir, func(name string) error {
		if len(p.ancestors) == 1 && name == p.src.SkipName || p.src.Omit[path.Join(at, name)] {
			return nil
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		return p.writeEntry(ctx, path.Join(at, name), path.Join(dstPath, name))
	}, func(err error) error { return sourceReadError(dstPath, err) })
}

// writeEntry writes one entry of a directory. A symbolic link is resolved within the source's root.
func (p *packWriter) writeEntry(ctx context.Context, at, dstPath string) error {
	info, err := p.src.Root.Lstat(at)
	switch {
	case err != nil:
		return sourceReadError(dstPath, err)
	case info.IsDir():
		return p.writeDir(ctx, at, dstPath)
	case info.Mode()&fs.ModeSymlink != 0:
		text, err := p.src.resolveSymlink(at, dstPath)
		if err != nil {
			return err
		}
		if text != "" {
			return p.writeHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: dstPath, Linkname: text})
		}
	case isSocketOrPipe(info):
		return nil
	case !info.Mode().IsRegular():
		return unsupportedSourceError("%s is not a regular file or a directory", dstPath)
	}
	in, err := p.src.Root.OpenFile(at, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if IsSymlinkEscape(p.src.Root, at, err) {
		return unsupportedSourceError("%s is a symbolic link that points outside the working directory", dstPath)
	}
	if err != nil {
		return sourceReadError(dstPath, err)
	}
	defer in.Close()
	if err := p.writeFile(in, dstPath); err != nil || p.src.imported == nil {
		return err
	}
	return os.Remove(p.src.imported.Path(at)) // the disk then holds the data only once
}

// writeFile writes the header and data of one regular file.
func (p *packWriter) writeFile(in *os.File, dstPath string) error {
	info, err := in.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return unsupportedSourceError("%s is a special file or a symbolic link to a directory", dstPath)
	}
	if uid, ok := fileOwner(info); ok && p.src.OwnerUID >= 0 && uid != p.src.OwnerUID && !hasStoreXattr(in) {
		return unsupportedSourceError("%s is not owned by the task's user", dstPath)
	}
	if p.ensureSpace != nil && info.Size() > smallPackBytes {
		if err := p.ensureSpace(info.Size()); err != nil {
			return err
		}
	}
	if err := p.writeHeader(&tar.Header{Typeflag: tar.TypeReg, Name: dstPath, Mode: int64(p.src.fileMode(info)), Size: info.Size()}); err != nil {
		return err
	}
	n, err := io.CopyBuffer(struct{ io.Writer }{p.tar}, struct{ io.Reader }{io.LimitReader(in, info.Size())}, p.buf)
	if err != nil {
		return fmt.Errorf("cannot archive %s: %w", dstPath, wrapNoSpace(err))
	}
	p.size += (n + tarBlockSize - 1) / tarBlockSize * tarBlockSize
	if p.files++; p.src.OnCopied != nil {
		p.src.OnCopied(n)
	}
	after, err := in.Stat()
	if err != nil || n != info.Size() || after.Size() != n || !after.ModTime().Equal(info.ModTime()) {
		return fmt.Errorf("%w: %s changed while llmos was reading it", ErrSourceChanged, dstPath)
	}
	return nil
}

// writeHeader writes a tar header, starting a new pack first if the current pack is full.
func (p *packWriter) writeHeader(h *tar.Header) error {
	limit := int64(smallPackBytes)
	if p.packs > maxSmallPacks {
		limit = largePackBytes
	}
	if p.out != nil && p.size >= limit {
		if err := p.finishPack(); err != nil {
			return err
		}
	}
	if p.out == nil {
		if err := p.startPack(limit); err != nil {
			return err
		}
	}
	p.size += tarBlockSize
	if err := p.tar.WriteHeader(h); err != nil {
		return fmt.Errorf("cannot archive %s: %w", h.Name, wrapNoSpace(err))
	}
	return nil
}

// startPack creates the next pack and writes the headers of the enclosing directories.
func (p *packWriter) startPack(limit int64) (err error) {
	if p.ensureSpace != nil {
		if err := p.ensureSpace(limit); err != nil {
			return err
		}
	}
	p.packs++
	if p.out, err = os.OpenFile(filepath.Join(p.dir, fmt.Sprintf("%06d%s", p.packs, packSuffix)), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644); err != nil {
		return err
	}
	p.buffered.Reset(p.out)
	p.tar, p.size = tar.NewWriter(p.buffered), 0
	for _, h := range p.ancestors {
		if err := p.tar.WriteHeader(h); err != nil {
			return wrapNoSpace(err)
		}
	}
	return nil
}

// finishPack flushes and closes the current pack.
func (p *packWriter) finishPack() error {
	err := errors.Join(p.tar.Close(), p.buffered.Flush(), p.out.Close())
	p.out = nil
	return wrapNoSpace(err)
}
