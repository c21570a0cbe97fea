package dirarchive

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path"
	"strconv"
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
	// Stamp changes whenever the change time of an entry of the piece changes in this copy of the directory.
	// It is empty if the file system's times are too coarse for that.
	Stamp     string
	ChangedNS int64 // the latest of those times, in Unix nanoseconds
	DiskBytes int64 // the space that the entries take in the directory
	// For the data of a large file: the file's path in the directory, and its size.
	DataPath string
	Size     int64

	inode   uint64 // of DataPath
	entries []packEntry
}

type packEntry struct {
	header *tar.Header
	source string       // path of the data in the directory; empty if the entry has none
	file   fileIdentity // zero for an entry that cannot change without a change of its directory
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
	// If set, OnChanged is called instead of returning ErrChanged, and the walk omits the entry.
	OnChanged func()
}

type walker struct {
	WalkOptions
	ctx   context.Context
	visit func(*Piece) error

	firstLinks map[uint64]string // by inode
	largeFiles int
	packs      int

	pack       Piece // the pack that is being filled
	bytes      int64
	nameText   []byte // the input of the hash in the pack's name
	stampText  []byte
	isUnstable bool // an entry of the pack has no reliable change time
}

// Walk calls visit for each piece of the directory root. It reads no file data. If a program changes the
// directory meanwhile, Walk and Piece.WriteFile can return ErrChanged, or the pieces can mix several states.
func Walk(ctx context.Context, root *os.Root, o WalkOptions, visit func(*Piece) error) error {
	w := &walker{WalkOptions: o, ctx: ctx, visit: visit, firstLinks: map[uint64]string{}}
	if err := w.walkDir(startListing(root, "."), ".", 0); err != nil {
		return err
	}
	for _, name := range o.Deleted {
		if err := w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeChar, Name: path.Join(o.Prefix, name)}}); err != nil {
			return err
		}
	}
	return w.finishPack()
}

// walkDir adds the entries below the directory at, and closes its listing.
func (w *walker) walkDir(l *listing, at string, depth int) error {
	defer l.close()
	if depth > maxDepth {
		return fmt.Errorf("%q is nested more than %d directories deep", at, maxDepth)
	}
	<-l.done
	if l.err != nil {
		return w.skipIfChanged(readError(at, l.err))
	}
	if err := w.ctx.Err(); err != nil {
		return err
	}
	below := subdirectories{parent: l.dir, unread: l.entries}
	defer below.close()
	if depth < maxListAheadDepth {
		below.ahead = listAhead
	}
	for _, info := range l.entries {
		var err error
		if info == nil {
			err = w.skipIfChanged(readError(at, ErrChanged))
		} else if err = w.addEntry(l.dir, joinPath(at, info.Name()), info); err == nil && info.IsDir() {
			err = w.walkDir(below.next(), joinPath(at, info.Name()), depth+1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// joinPath is path.Join for a clean directory, which may be empty, and a clean name.
func joinPath(dir, name string) string {
	if dir == "" || dir == "." {
		return name
	}
	return dir + "/" + name
}

// skipIfChanged returns nil for an error about an entry that a running program has just removed or replaced.
func (w *walker) skipIfChanged(err error) error {
	if w.OnChanged == nil || !errors.Is(err, ErrChanged) {
		return err
	}
	w.OnChanged()
	return nil
}

// addEntry adds the entry of dir whose path in the whole directory is at.
func (w *walker) addEntry(dir *os.Root, at string, info fs.FileInfo) (err error) {
	base := info.Name()
	if !info.IsDir() && w.Include != nil && !w.Include(at, info) {
		return nil
	}
	h := &tar.Header{Name: joinPath(w.Prefix, at), Mode: tarMode(info.Mode()), ModTime: info.ModTime().Truncate(time.Second)}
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
			return w.skipIfChanged(readError(at, err))
		}
		return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeSymlink, Name: h.Name, Linkname: target, Mode: 0o777}, file: id})
	case w.IsUpperLayer && id.isWhiteout:
		return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeChar, Name: h.Name}})
	case !info.IsDir():
		return nil
	}
	h.Typeflag = tar.TypeDir
	return w.add(packEntry{header: h, file: id})
}

func (w *walker) addFile(h *tar.Header, at string, info fs.FileInfo, id fileIdentity) error {
	if id.links > 1 {
		if w.OwnerUID > 0 && id.uid != w.OwnerUID && info.Mode()&0o004 == 0 {
			return fmt.Errorf("%q is a hard link to a private file of another user", at)
		}
		if first, isKnown := w.firstLinks[id.inode]; isKnown {
			return w.add(packEntry{header: &tar.Header{Typeflag: tar.TypeLink, Name: h.Name, Linkname: first}})
		}
		w.firstLinks[id.inode] = h.Name
	}
	h.Typeflag = tar.TypeReg
	if info.Size() < largeFileBytes || w.largeFiles == maxLargeFiles {
		h.Size = info.Size()
		return w.add(packEntry{header: h, source: at, file: id})
	}
	w.largeFiles++
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %d %d", h.Name, info.Size(), h.ModTime.Unix()))
	data := &Piece{Name: shortHash(sum[:]) + dataSuffix, DataPath: at, Size: info.Size(), inode: id.inode}
	data.ChangedNS = id.changedNS
	data.DiskBytes = id.diskBytes
	if id.hasFineTimes() {
		data.Stamp = hex.EncodeToString(id.appendStamp(nil))
	}
	if err := w.visit(data); err != nil {
		return err
	}
	if h.PAXRecords == nil {
		h.PAXRecords = map[string]string{}
	}
	h.PAXRecords[dataRecord] = data.Name
	return w.add(packEntry{header: h})
}

// add appends an entry to the current pack.
func (w *walker) add(e packEntry) error {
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
	w.pack.entries = append(w.pack.entries, e)
	w.pack.ChangedNS = max(w.pack.ChangedNS, e.file.changedNS)
	w.pack.DiskBytes += e.file.diskBytes
	w.bytes += h.Size + int64(len(h.Name))
	w.isUnstable = w.isUnstable || e.file != fileIdentity{} && !e.file.hasFineTimes()
	w.nameText = appendHeader(w.nameText, h)
	w.stampText = e.file.appendStamp(w.stampText)
	return nil
}

// appendHeader appends a line that describes h. It avoids fmt, because a task can be paused during a walk.
func appendHeader(text []byte, h *tar.Header) []byte {
	text = append(text, h.Typeflag, ' ')
	text = append(appendQuoted(text, h.Name), ' ')
	text = append(appendQuoted(text, h.Linkname), ' ')
	text = append(strconv.AppendInt(text, h.Mode, 8), ' ')
	text = append(strconv.AppendInt(text, h.Size, 10), ' ')
	text = append(strconv.AppendInt(text, h.ModTime.Unix(), 10), ' ')
	if len(h.PAXRecords) == 0 {
		return append(text, "map[]\n"...)
	}
	return fmt.Appendf(text, "%q\n", h.PAXRecords)
}

// appendQuoted is strconv.AppendQuote, with a shortcut for text that needs no escapes.
func appendQuoted(text []byte, s string) []byte {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return strconv.AppendQuote(text, s)
		}
	}
	return append(append(append(text, '"'), s...), '"')
}

func (w *walker) finishPack() error {
	if len(w.pack.entries) == 0 {
		return nil
	}
	w.packs++
	pack := w.pack
	name := sha256.Sum256(w.nameText)
	pack.Name = fmt.Sprintf("%06d-%s%s", w.packs, shortHash(name[:]), packSuffix)
	if !w.isUnstable {
		stamp := sha256.Sum256(w.stampText)
		pack.Stamp = shortHash(stamp[:])
	}
	w.pack = Piece{entries: make([]packEntry, 0, packEntries)}
	w.bytes = 0
	w.isUnstable = false
	w.nameText = w.nameText[:0]
	w.stampText = w.stampText[:0]
	return w.visit(&pack)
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

// fileIdentity holds the properties of a file that depend on the operating system.
type fileIdentity struct {
	inode      uint64
	links      uint64
	uid        int
	changedNS  int64
	modifiedNS int64
	diskBytes  int64
	isWhiteout bool
}

// hasFineTimes reports false for a change time in whole seconds, which a later write could keep.
func (id fileIdentity) hasFineTimes() bool { return id.changedNS%int64(time.Second) != 0 }

func (id fileIdentity) appendStamp(text []byte) []byte {
	text = binary.LittleEndian.AppendUint64(text, id.inode)
	text = binary.LittleEndian.AppendUint64(text, uint64(id.changedNS))
	return binary.LittleEndian.AppendUint64(text, uint64(id.modifiedNS))
}
