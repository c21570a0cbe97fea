package dirtree

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/bits"
	"os"
	"sort"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// This file divides the data of a listing into the files of a manifest, and reads that data.

const (
	// FewFiles is the usual argument of Divide.
	FewFiles = 256
	// MaxOwnFiles limits the files and directories that a manifest lists under their own paths.
	MaxOwnFiles = chunk.MaxEntries / 2

	maxOwnPathBytes = 32 << 20 // total length of those paths
	largeFileBytes  = 1 << 20  // a file of this size is not packed

	// A pack has an average weight of minPackWeight. The weight doubles until there are at most maxPacks packs.
	minPackWeight = 256 << 10
	maxPacks      = 2048
	entryWeight   = 256 // added to the size of each file
)

// A Piece is one file of a manifest: a file of the listing, or a pack with the data of several files.
type Piece struct {
	Name    string // relative to the content
	Entries []*ListedEntry

	listing *Listing
	isPack  bool
	size    int64
}

// HasPiece reports whether Divide has given the entry's data to a piece.
func (e *ListedEntry) HasPiece() bool { return e.piece != nil }

// IsPack reports whether the piece is a pack.
func (p *Piece) IsPack() bool { return p.isPack }

// Divide assigns the files to pieces. If the listing has more than few entries, its small files share packs. A
// hash of the path chooses the boundaries, so a change affects few packs.
func (l *Listing) Divide(few int) (pieces []*Piece) {
	l.findHardLinks()
	var packed []*ListedEntry
	var weight uint64
	own := ownPaths{dirs: map[string]bool{".": true}}
	for _, e := range l.Entries {
		e.piece = nil
		switch {
		case !e.Mode.IsRegular(), e.isOmitted, e.first != nil && e.first != e, e.Size == 0 && e.Path != ".":
		case (len(l.Entries) <= few || e.Size >= largeFileBytes) && own.add(l.Name, e.Path):
			pieces = append(pieces, &Piece{Name: e.Path, listing: l})
			pieces[len(pieces)-1].add(e)
		default:
			packed = append(packed, e)
			weight += uint64(e.Size) + entryWeight
		}
	}
	packWeight := max(minPackWeight, uint64(1)<<bits.Len64(weight/maxPacks))
	for i, e := range packed {
		if i == 0 || hashPath(e.Path)%packWeight < uint64(e.Size)+entryWeight {
			pieces = append(pieces, &Piece{Name: fmt.Sprintf("%s%06d", packPrefix, len(pieces)-own.files), listing: l, isPack: true})
		}
		pieces[len(pieces)-1].add(e)
	}
	return pieces
}

func (p *Piece) add(e *ListedEntry) {
	e.piece = p
	p.Entries = append(p.Entries, e)
	e.pieceOffset = p.size
	p.size += e.Size
}

func (l *Listing) findHardLinks() {
	byInode := map[[2]uint64]*ListedEntry{}
	for _, e := range l.Entries {
		e.first = nil
		if e.Stat.Links < 2 || !e.Mode.IsRegular() || e.isOmitted || l.isImport {
			continue
		}
		inode := [2]uint64{e.Stat.Device, e.Stat.Inode}
		if first := byInode[inode]; first != nil {
			first.first = first
			e.first = first
		} else {
			byInode[inode] = e
		}
	}
}

// ownPaths keeps the paths of a manifest within its limits.
type ownPaths struct {
	dirs         map[string]bool
	files, bytes int
}

// add reports whether the manifest can list a file of the named content under its own path.
func (o *ownPaths) add(content, name string) bool {
	isFull := o.files+len(o.dirs) >= MaxOwnFiles || o.bytes >= maxOwnPathBytes
	if isFull || len(content)+len(name) >= chunk.MaxPathBytes || isWithin(name, reservedDir) {
		return false
	}
	o.files++
	o.bytes += len(name)
	for dir := parentOf(name); !o.dirs[dir]; dir = parentOf(dir) {
		o.dirs[dir] = true
		o.bytes += len(dir)
	}
	return true
}

// A Stamp changes whenever a file's data changes, provided that its change time is old enough.
type Stamp [sha256.Size]byte

// StampOf returns a hash of the entries' paths, sizes, inodes and times. It is zero if the change time of an entry
// is unreliable, or is not before the given time. A write in the same clock tick would keep that time.
func StampOf(entries []*ListedEntry, before time.Time) Stamp {
	text := make([]byte, 0, 96*len(entries))
	for _, e := range entries {
		limit := before
		if e.Stat.ChangedNS%int64(time.Second) == 0 { // the file system may count whole seconds, or pairs
			limit = before.Add(-2 * time.Second)
		}
		if e.Stat.ChangedNS >= limit.UnixNano() || !e.hasReliableTimes() {
			return Stamp{}
		}
		text = appendText(text, e.Path)
		for _, n := range [...]uint64{uint64(e.Size), uint64(e.Modified), uint64(e.Stat.ChangedNS), e.Stat.Inode} {
			text = binary.LittleEndian.AppendUint64(text, n)
		}
	}
	return sha256.Sum256(text)
}

// DiskBytes returns the disk space of the piece's files.
func (p *Piece) DiskBytes() (n int64) {
	for _, e := range p.Entries {
		n += e.Stat.DiskBytes
	}
	return n
}

// Describe completes f, which has the source of the data, to the piece's file in a manifest.
func (p *Piece) Describe(f chunk.TreeFile) chunk.TreeFile {
	f.Path = p.Name
	f.Mode = p.Entries[0].Mode
	f.Size = p.size
	if len(p.Entries) > 1 {
		f.Mode = 0o644
		f.Spans = []codec.Span{{Size: p.size}}
	}
	return f
}

// ReadOptions tells how to read the listed files.
type ReadOptions struct {
	// IsLive accepts a file that has changed since the walk, unless the file is shorter or was replaced.
	IsLive bool
	// BeforeRead, if set, can reject an open file.
	BeforeRead func(*os.File) error
}

// readFile calls read with the open file of e, and then checks that it is the listed file.
func (l *Listing) readFile(e *ListedEntry, o ReadOptions, read func(*os.File) error) *EntryError {
	f, err := e.Open()
	if err != nil {
		return l.entryError(e.Path, err)
	}
	defer f.Close()
	if owner := e.source.owner; owner != nil {
		err = chunk.CheckOwner(f, owner.UID)
	}
	if err == nil && o.BeforeRead != nil {
		err = o.BeforeRead(f)
	}
	if err == nil {
		err = read(f)
	}
	if info, statErr := f.Stat(); statErr != nil {
		err = statErr
	} else if !e.matches(info, o.IsLive || l.isImport) {
		err = chunk.ErrSourceChanged
	}
	if err != nil {
		return l.entryError(e.Path, err)
	}
	return nil
}

func (e *ListedEntry) matches(info fs.FileInfo, isLive bool) bool {
	isUnchanged := info.Size() == e.Size && EncodeTime(info.ModTime()) == e.Modified
	return info.Mode().IsRegular() && isListedFile(info, e.Stat) && (isLive || isUnchanged)
}

// ReadAt implements io.ReaderAt for a range within the piece. A failure is an *EntryError.
func (p *Piece) ReadAt(dst []byte, at int64) (n int, _ error) {
	for i := sort.Search(len(p.Entries), func(i int) bool { return p.Entries[i].pieceOffset > at }) - 1; n < len(dst); i++ {
		e := p.Entries[i]
		from := at + int64(n) - e.pieceOffset
		part := dst[n:][:min(int64(len(dst)-n), e.Size-from)]
		if e.Content != nil {
			if _, err := new(Reader).Open(&e.Entry).ReadAt(part, from); err != nil {
				return n, err
			}
		} else if err := p.listing.readFile(e, ReadOptions{}, func(f *os.File) error {
			return chunk.ReadSparse(f, part, from)
		}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// WriteFile makes the file at path equal to the piece. For a piece that is no pack, it writes only the blocks that
// differ, so a second call with the same path costs little.
//
// The piece loses the entries that WriteFile cannot read, and the result has the reasons. Pass them to Listing.Omit.
// A piece without entries is no part of the content. Calls for different pieces can be concurrent.
func (p *Piece) WriteFile(ctx context.Context, path string, o ReadOptions) (failures []*EntryError, err error) {
	out, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	isPack := p.isPack
	if isPack {
		err = out.Truncate(0)
	}
	sparse := chunk.NewSparseWriter(out)
	buffered := bufio.NewWriterSize(sparse, int(min(p.size, chunk.MaxSize)))
	entries := p.Entries
	*p = Piece{Name: p.Name, listing: p.listing, isPack: isPack}
	var data []byte
	for i := 0; i < len(entries) && err == nil; i++ {
		e := entries[i]
		isStreamed := !isPack || e.Size > largeFileBytes
		failure := p.listing.readFile(e, o, func(f *os.File) (err error) {
			switch {
			case !isPack:
				err = chunk.MirrorFile(ctx, out, f, e.Size)
			case isStreamed:
				_, err = io.CopyN(buffered, f, e.Size)
			default:
				data = append(data[:0], make([]byte, e.Size)...)
				_, err = f.ReadAt(data, 0)
			}
			return err
		})
		switch {
		case failure == nil && !isStreamed:
			_, err = buffered.Write(data)
			fallthrough
		case failure == nil:
			p.add(e)
		case chunk.IsDiskFull(failure), ctx.Err() != nil:
			err = errors.Join(ctx.Err(), failure.Err)
		default:
			failures = append(failures, failure)
			e.isOmitted = true
			if isPack && isStreamed {
				err = errors.Join(buffered.Flush(), sparse.Truncate(p.size))
			}
		}
	}
	if err == nil && isPack {
		err = errors.Join(buffered.Flush(), sparse.Finish())
	}
	return failures, errors.Join(err, out.Close())
}

// Omit records the failures of WriteFile.
func (l *Listing) Omit(failures []*EntryError) {
	for _, err := range failures {
		l.omit(err)
	}
}
