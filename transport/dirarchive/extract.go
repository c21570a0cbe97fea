package dirarchive

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"time"

	"llmos/transport/chunk"
)

// This file writes the entries of an archive into a directory.

// A Target is the kind of directory that Extract writes to.
type Target int

const (
	// NewDir is an empty directory.
	NewDir Target = iota
	// UpperLayer is the upper layer of an overlay that is not mounted. It can represent deletions.
	UpperLayer
	// ExistingDir is a directory whose entries the archive replaces or deletes.
	ExistingDir
)

// ExtractOptions configures Extract.
type ExtractOptions struct {
	Target Target
	Within string // see Read
	// If UID is positive, this user and group own the new entries.
	UID, GID int
}

type extractor struct {
	ExtractOptions
	dest  *os.Root
	dirs  []*tar.Header
	block []byte

	// Most entries are in the directory of the previous entry.
	parentName string
	parent     *os.Root
}

// Extract writes an archive into dest, and writes nothing outside dest. It does not sync the files.
func Extract(ctx context.Context, src Source, dest *os.Root, o ExtractOptions) error {
	x := &extractor{ExtractOptions: o, dest: dest, block: make([]byte, 256<<10)}
	defer x.closeParent()
	err := Read(src, o.Within, func(h *tar.Header, data io.Reader) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := x.extractEntry(h, data); err != nil {
			return fmt.Errorf("cannot create %q: %w", h.Name, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	// Children come first, because a directory can be read-only.
	for _, h := range slices.Backward(x.dirs) {
		mode := h.FileInfo().Mode() & (fs.ModePerm | fs.ModeSetgid | fs.ModeSticky)
		if err := errors.Join(dest.Chtimes(h.Name, time.Time{}, h.ModTime), dest.Chmod(h.Name, mode)); err != nil {
			return err
		}
	}
	return nil
}

func (x *extractor) closeParent() {
	if x.parent != nil {
		_ = x.parent.Close()
		x.parent = nil
	}
}

func (x *extractor) openParent(name string) (err error) {
	if x.parent != nil && x.parentName == name {
		return nil
	}
	x.closeParent()
	x.parentName = name
	x.parent, err = x.dest.OpenRoot(name)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// An archive with a prefix has no entries for that prefix.
	if err := x.makeParents(name); err != nil {
		return err
	}
	x.parent, err = x.dest.OpenRoot(name)
	return err
}

func (x *extractor) makeParents(name string) error {
	if _, err := x.dest.Lstat(name); err == nil || name == "." {
		return err
	}
	if err := x.makeParents(path.Dir(name)); err != nil {
		return err
	}
	if err := x.dest.Mkdir(name, 0o755); err != nil {
		return err
	}
	return x.chown(x.dest, name)
}

func (x *extractor) extractEntry(h *tar.Header, data io.Reader) error {
	if err := x.openParent(path.Dir(h.Name)); err != nil {
		return err
	}
	name := path.Base(h.Name)
	keepsDir, err := x.removeReplacedEntry(name, h)
	if err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeDir:
		x.dirs = append(x.dirs, &tar.Header{Typeflag: tar.TypeDir, Name: h.Name, Mode: h.Mode, ModTime: h.ModTime})
		if !keepsDir {
			err = x.parent.Mkdir(name, 0o700)
		}
	case tar.TypeReg:
		err = x.writeFile(name, h, data)
	case tar.TypeSymlink:
		err = x.parent.Symlink(h.Linkname, name)
	case tar.TypeLink:
		return x.dest.Link(h.Linkname, h.Name)
	case tar.TypeChar:
		if x.Target == UpperLayer {
			return createWhiteout(x.parent, name)
		}
		return nil
	default:
		return fmt.Errorf("%w: unknown type %q", ErrInvalid, h.Typeflag)
	}
	if err == nil && x.Target == UpperLayer && h.Typeflag != tar.TypeSymlink {
		err = writeOverlayXattrs(x.parent, name, h.PAXRecords)
	}
	if err != nil {
		return err
	}
	return x.chown(x.parent, name)
}

// removeReplacedEntry makes room for an entry of the open parent directory. It reports whether an existing
// directory stays.
func (x *extractor) removeReplacedEntry(name string, h *tar.Header) (keepsDir bool, err error) {
	if x.Target == NewDir {
		return false, nil
	}
	info, err := x.parent.Lstat(name)
	isOpaque := h.PAXRecords[xattrRecordPrefix+opaqueXattr] == "y"
	if err == nil && info.IsDir() && h.Typeflag == tar.TypeDir && !isOpaque {
		return true, nil
	}
	return false, x.parent.RemoveAll(name)
}

func (x *extractor) chown(dir *os.Root, name string) error {
	if x.UID <= 0 {
		return nil
	}
	return dir.Lchown(name, x.UID, x.GID)
}

func (x *extractor) writeFile(name string, h *tar.Header, data io.Reader) error {
	out, err := x.parent.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	sparse := chunk.NewSparseWriter(out)
	for left := h.Size; left > 0; left -= int64(len(x.block)) {
		block := x.block[:min(int64(len(x.block)), left)]
		if _, err := io.ReadFull(data, block); err != nil {
			return err
		}
		if _, err := sparse.Write(block); err != nil {
			return err
		}
	}
	if err := sparse.Finish(); err != nil {
		return err
	}
	if err := errors.Join(out.Chmod(fs.FileMode(h.Mode).Perm()), out.Close()); err != nil {
		return err
	}
	return x.parent.Chtimes(name, time.Time{}, h.ModTime)
}
