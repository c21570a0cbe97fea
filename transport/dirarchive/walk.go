package dirarchive

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"time"
)

// This file divides a directory into pieces.

const (
	largeFileBytes = 1 << 20  // a file of this size gets its own piece
	packBytes      = 16 << 20 // a pack ends once it has this much data
	packEntries    = 256      // average distance between the boundaries that depend only on a path
	maxDepth       = 500      // each level holds a file descriptor

	// A manifest lists at most 100,000 files. Beyond these counts, the packs grow instead.
	maxLargeFiles = 50_000
	maxSmallPacks = 20_000
	largePackSize = 64 // relative to a small pack
)

// A Piece is one file of an archive.
type Piece struct {
	Name string
	// Stamp changes whenever a file of the piece changes in this copy of the directory. It is empty if the
	// file system gives no such guarantee.
	Stamp string
	// For the data of a large file: the file's path in the directory, and its size.
	DataPath string
	Size     int64

	entries []packEntry
}

type packEntry struct {
	header *tar.Header
	source string // path of the data in the directory; empty if the entry has none
}

// WalkOptions selects the entries of an archive.
type WalkOptions struct {
	Prefix string // parent directory of all entries in the archive; may be empty
	// If positive, a private file of another user must not have a second link. The directory's user could
	// have linked such a file without being able to read it.
	OwnerUID int
	// IsUpperLayer keeps the deletions and the attributes of an overlay's upper layer.
	IsUpperLayer bool
	// Include selects the entries other than directories. Nil selects all.
	Include func(name string, info fs.FileInfo) bool
	// Deleted lists paths that the archive marks as deleted.
	Deleted []string
}

type walker struct {
	WalkOptions
	ctx   context.Context
	visit func(*Piece) error

	firstLinks map[uint64]string // by inode
	largeFiles int
	packs      int

	entries    []packEntry
	bytes      int64
	name       hash.Hash
	stamp      hash.Hash
	isUnstable bool // an entry of the pack has no stamp
}

// Walk calls visit for each piece of the directory root. It reads no file data. No program may change the
// directory until the caller has written the pieces.
func Walk(ctx context.Context, root *os.Root, o WalkOptions, visit func(*Piece) error) error {
	w := &walker{WalkOptions: o, ctx: ctx, visit: visit, firstLinks: map[uint64]string{}, name: sha256.New(), stamp: sha256.New()}
	if err := w.walkDir(root, ".", 0); err != nil {
		return err
	}
	for _, name := range o.Deleted {
		if err := w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeChar, Name: path.Join(o.Prefix, name)}}, ""); err != nil {
			return err
		}
	}
	return w.finishPack()
}

func (w *walker) walkDir(dir *os.Root, at string, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("%q is nested more than %d directories deep", at, maxDepth)
	}
	list, err := dir.Open(".")
	if err != nil {
		return readError(at, err)
	}
	names, err := list.Readdirnames(-1)
	_ = list.Close()
	if err != nil {
		return readError(at, err)
	}
	slices.Sort(names)
	for _, name := range names {
		if err := w.ctx.Err(); err != nil {
			return err
		}
		if err := w.walkEntry(dir, path.Join(at, name), depth); err != nil {
			return err
		}
	}
	return nil
}

// walkEntry adds the entry of dir whose path in the whole directory is at.
func (w *walker) walkEntry(dir *os.Root, at string, depth int) error {
	base := path.Base(at)
	info, err := dir.Lstat(base)
	if err != nil {
		return readError(at, err)
	}
	if !info.IsDir() && w.Include != nil && !w.Include(at, info) {
		return nil
	}
	h := &tar.Header{Name: path.Join(w.Prefix, at), Mode: tarMode(info.Mode()), ModTime: info.ModTime().Truncate(time.Second)}
	if w.IsUpperLayer && (info.IsDir() || info.Mode().IsRegular()) {
		if h.PAXRecords, err = readOverlayXattrs(dir, base); err != nil {
			return readError(at, err)
		}
	}
	id := identify(info)
	switch {
	case info.Mode().IsRegular():
		return w.addFile(h, at, info, id)
	case info.Mode()&fs.ModeSymlink != 0:
		target, err := dir.Readlink(base)
		if err != nil {
			return readError(at, err)
		}
		return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeSymlink, Name: h.Name, Linkname: target, Mode: 0o777}}, "link")
	case w.IsUpperLayer && id.isWhiteout:
		return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeChar, Name: h.Name}}, "deleted")
	case !info.IsDir():
		return nil
	}
	h.Typeflag = tar.TypeDir
	if err := w.add(packEntry{header: h}, "directory"); err != nil {
		return err
	}
	sub, err := dir.OpenRoot(base)
	if err != nil {
		return readError(at, err)
	}
	defer sub.Close()
	return w.walkDir(sub, at, depth+1)
}

func (w *walker) addFile(h *tar.Header, at string, info fs.FileInfo, id fileIdentity) error {
	if id.links > 1 {
		if w.OwnerUID > 0 && id.uid != w.OwnerUID && info.Mode()&0o004 == 0 {
			return fmt.Errorf("%q is a hard link to a private file of another user", at)
		}
		if first, isKnown := w.firstLinks[id.inode]; isKnown {
			return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeLink, Name: h.Name, Linkname: first}}, "link")
		}
		w.firstLinks[id.inode] = h.Name
	}
	h.Typeflag = tar.TypeReg
	if info.Size() < largeFileBytes || w.largeFiles == maxLargeFiles {
		h.Size = info.Size()
		return w.add(packEntry{header: h, source: at}, id.stamp)
	}
	w.largeFiles++
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %d %d", h.Name, info.Size(), h.ModTime.Unix()))
	data := &Piece{Name: shortHash(sum[:]) + dataSuffix, Stamp: id.stamp, DataPath: at, Size: info.Size()}
	if err := w.visit(data); err != nil {
		return err
	}
	if h.PAXRecords == nil {
		h.PAXRecords = map[string]string{}
	}
	h.PAXRecords[dataRecord] = data.Name
	return w.add(packEntry{header: h}, "large")
}

// add appends an entry to the current pack. stamp identifies the state of the entry's data, or is empty.
func (w *walker) add(e packEntry, stamp string) error {
	h := e.header
	scale := int64(1)
	if w.packs >= maxSmallPacks {
		scale = largePackSize
	}
	isBoundary := int64(crc32.ChecksumIEEE([]byte(h.Name)))%(packEntries*scale) == 0
	if isBoundary || w.bytes >= packBytes*scale {
		if err := w.finishPack(); err != nil {
			return err
		}
	}
	w.entries = append(w.entries, e)
	w.bytes += h.Size + int64(len(h.Name))
	w.isUnstable = w.isUnstable || stamp == ""
	fmt.Fprintf(w.name, "%c %q %q %o %d %d %q\n", h.Typeflag, h.Name, h.Linkname, h.Mode, h.Size, h.ModTime.Unix(), h.PAXRecords)
	fmt.Fprintln(w.stamp, stamp)
	return nil
}

func (w *walker) finishPack() error {
	if len(w.entries) == 0 {
		return nil
	}
	w.packs++
	pack := &Piece{Name: fmt.Sprintf("%06d-%s%s", w.packs, shortHash(w.name.Sum(nil)), packSuffix), entries: w.entries}
	if !w.isUnstable {
		pack.Stamp = shortHash(w.stamp.Sum(nil))
	}
	w.entries = nil
	w.bytes = 0
	w.isUnstable = false
	w.name.Reset()
	w.stamp.Reset()
	return w.visit(pack)
}

func shortHash(sum []byte) string { return fmt.Sprintf("%x", sum[:16]) }

func tarMode(mode fs.FileMode) int64 {
	bits := int64(mode.Perm())
	if mode.IsDir() && mode&fs.ModeSetgid != 0 {
		bits |= tarSetgid
	}
	if mode.IsDir() && mode&fs.ModeSticky != 0 {
		bits |= tarSticky
	}
	return bits
}

const (
	tarSetgid = 0o2000
	tarSticky = 0o1000
)

func readError(name string, err error) error {
	if pathErr, isPathError := err.(*fs.PathError); isPathError {
		err = pathErr.Err
	}
	return fmt.Errorf("cannot read %q: %w", name, err)
}

// Write writes the bytes of p. root is the directory that Walk has divided.
func (p *Piece) Write(root *os.Root, out io.Writer) error {
	if p.DataPath != "" {
		return copyData(root, p.DataPath, p.Size, out)
	}
	archive := tar.NewWriter(out)
	for _, e := range p.entries {
		if err := archive.WriteHeader(e.header); err != nil {
			return fmt.Errorf("cannot archive %q: %w", e.header.Name, err)
		}
		if e.header.Size == 0 {
			continue
		}
		if err := copyData(root, e.source, e.header.Size, archive); err != nil {
			return err
		}
	}
	return archive.Close()
}

func copyData(root *os.Root, name string, size int64, out io.Writer) error {
	in, err := root.Open(name)
	if err != nil {
		return readError(name, err)
	}
	defer in.Close()
	if _, err := io.CopyN(out, in, size); err != nil {
		return fmt.Errorf("cannot archive %q: %w", name, err)
	}
	return nil
}

// fileIdentity holds the properties of a file that depend on the operating system.
type fileIdentity struct {
	inode      uint64
	links      uint64
	uid        int
	stamp      string // see Piece.Stamp
	isWhiteout bool
}
