package chunk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"sync"

	"llmos/proto/util/lru"
	"llmos/transport/codec"
)

// LocalFiles presents files outside any store as content, so that a user can push them. The files
// must not change; ReadChunk detects a changed chunk. LocalFiles is safe for concurrent use.
type LocalFiles struct {
	manifest    *Manifest
	listing     *Listing
	files       []int32       // listing index by manifest entry
	packs       []plannedPack // by manifest entry; nil unless the content is packed
	checksums   []Checksum    // by chunk, as computed by HashListing
	cache       *hashCache
	mu          sync.Mutex
	recentPacks lru.Cache[int, *VirtualTar] // layouts by manifest entry
}

// HashListing hashes the listed files and builds their manifest without copying any data. If onRead
// is not nil, onRead is called with the size of each chunk that has been read. The error wraps
// ErrUnsupportedSource or ErrSourceChanged where applicable.
func HashListing(ctx context.Context, list *Listing, onRead func(bytes int64)) (*LocalFiles, error) {
	return hashListing(ctx, list, false, nil, onRead)
}

// HashEditedListing is like HashListing, for a tree that is uploaded again after small edits. A tree
// with many files becomes small packs, of which an edit changes only one or two. A node then handles a
// tenth as many files for each version. If cacheDir is not empty, hashes are cached in that directory.
func HashEditedListing(ctx context.Context, list *Listing, cacheDir string, onRead func(bytes int64)) (*LocalFiles, error) {
	return hashListing(ctx, list, list.Len() > maxUnpackedEditedEntries, loadHashCache(cacheDir, list.rootPath), onRead)
}

func hashListing(ctx context.Context, list *Listing, smallPacks bool, cache *hashCache, onRead func(bytes int64)) (*LocalFiles, error) {
	o := &LocalFiles{manifest: &Manifest{}, listing: list, cache: cache}
	if smallPacks || !o.tryUnpackedManifest() {
		o.planPacks(smallPacks)
	}
	if err := cache.stampFiles(ctx, o); err != nil {
		return nil, err
	}
	m := o.manifest
	err := forEachParallel(ctx, len(m.Entries), func(file int, _ []byte) error { return o.detectLayout(file) })
	if err != nil {
		return nil, err
	}
	m.buildChunkIndex()
	sums, err := o.hashChunks(ctx, onRead)
	if err != nil {
		return nil, err
	}
	for file := range m.Entries {
		if cache.find(file) != nil {
			continue
		}
		if changed := o.findChangedPath(file); changed != "" {
			return nil, fmt.Errorf("%w: %s changed while llmos was reading it", ErrSourceChanged, changed)
		}
	}
	if err := m.finalize(sums); err != nil {
		return nil, unsupportedSourceError("%v", err)
	}
	cache.save(o)
	return o, nil
}

// detectLayout sets the spans of a manifest entry, and the size of a pack.
func (l *LocalFiles) detectLayout(file int) error {
	e := &l.manifest.Entries[file]
	if e.Dir || l.packs == nil && e.Size == 0 {
		return nil
	}
	if cached := l.cache.find(file); cached != nil {
		e.Size = cached.Size
		e.spans = cached.Spans
		return nil
	}
	in, err := l.openFile(file)
	if err != nil {
		return err
	}
	if pack, isPack := in.(*VirtualTar); isPack {
		e.Size = pack.Size()
	}
	e.spans = codec.DetectLayout(in, e.Size)
	return in.Close()
}

// listedRange returns the listing entries [first, last) that a manifest entry contains.
func (l *LocalFiles) listedRange(file int) (first, last int) {
	if l.packs != nil {
		return int(l.packs[file].first), int(l.packs[file].last)
	}
	return int(l.files[file]), int(l.files[file]) + 1
}

// tryUnpackedManifest fills the manifest with one entry per file and directory. The result is false
// if the tree has to be packed instead.
func (l *LocalFiles) tryUnpackedManifest() bool {
	if l.listing.Len() > MaxEntries || l.listing.HasSymlinks() || l.listing.Depth() > maxManifestDepth {
		return false
	}
	m, text := l.manifest, 0
	order := make([]int32, l.listing.Len())
	entries := make([]Entry, len(order))
	for i := range order {
		at := l.listing.EntryAt(i)
		order[i] = int32(i)
		entries[i] = Entry{Path: at.Path, Dir: at.Mode.IsDir(), Mode: at.Mode.Perm(), Size: at.Size}
		text += len(at.Path)
	}
	slices.SortFunc(order, func(a, b int32) int { return strings.Compare(entries[a].Path, entries[b].Path) })
	for _, i := range order {
		m.Entries = append(m.Entries, entries[i])
	}
	l.files = order
	if _, packed := m.packedFileCount(); packed || text > maxPathTextBytes { // a tree that looks like packs must be packed too
		m.Entries, l.files = nil, nil
		return false
	}
	return true
}

// hashChunks returns the hashes of all chunks and records the chunks' checksums.
func (l *LocalFiles) hashChunks(ctx context.Context, onRead func(int64)) ([]Sum, error) {
	var progressMu sync.Mutex
	m := l.manifest
	sums := make([]Sum, m.numChunks)
	l.checksums = make([]Checksum, m.numChunks)
	return sums, forEachParallel(ctx, m.numChunks, func(i int, buf []byte) error {
		k := m.Chunk(i)
		if cached := l.cache.find(k.File); cached != nil {
			n := i - m.chunksOf(k.File).From
			sums[i] = cached.Sums[n]
			l.checksums[i] = cached.Checksums[n]
			return nil
		}
		raw, err := l.readCurrentChunk(k, buf)
		if err != nil {
			return err
		}
		if raw == nil {
			sums[i], l.checksums[i] = zeroChunkHashes().sum, zeroChunkHashes().checksum
		} else {
			sums[i], l.checksums[i] = manifestV3.hashChunk(raw), computeChecksum(raw)
		}
		if onRead != nil {
			progressMu.Lock()
			defer progressMu.Unlock()
			onRead(int64(k.Size))
		}
		return nil
	})
}

// Manifest returns the manifest of the files.
func (l *LocalFiles) Manifest() *Manifest { return l.manifest }

// readerAtCloser reads one file of the content: either a file on disk or a pack that is generated
// on demand.
type readerAtCloser interface {
	io.ReaderAt
	io.Closer
}

func (l *LocalFiles) openFile(file int) (readerAtCloser, error) {
	if l.packs != nil {
		return l.openPack(file)
	}
	return l.listing.Open(int(l.files[file]))
}

// readCurrentChunk reads chunk k from disk without verification. The result is nil if the chunk is
// a hole of MaxSize bytes.
func (l *LocalFiles) readCurrentChunk(k Chunk, buf []byte) ([]byte, error) {
	in, err := l.openFile(k.File)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	if f, plain := in.(fileWithFD); plain && k.Size == MaxSize && isHole(f, k.Offset, MaxSize) {
		return nil, nil
	}
	buf = buf[:k.Size]
	if _, err := in.ReadAt(buf, k.Offset); errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%w: %s was truncated while llmos was reading it", ErrSourceChanged, l.changedFilePath(k))
	} else if err != nil {
		return nil, fmt.Errorf("read %s: %w", l.displayPath(k.File), err)
	}
	return buf, nil
}

// ReadChunk reads chunk i, reusing dst if dst has enough capacity. The error wraps ErrSourceChanged
// if the chunk has changed since HashListing.
func (l *LocalFiles) ReadChunk(i int, dst []byte) ([]byte, error) {
	k := l.manifest.Chunk(i)
	if cap(dst) < k.Size {
		dst = make([]byte, k.Size)
	}
	raw, err := l.readCurrentChunk(k, dst[:k.Size])
	if err != nil {
		return nil, err
	}
	if raw == nil {
		raw = dst[:k.Size]
		clear(raw)
	}
	if computeChecksum(raw) != l.checksums[i] {
		l.cache.remove() // the cache may have missed the change
		return nil, fmt.Errorf("%w: %s has changed since its checksum was computed", ErrSourceChanged, l.changedFilePath(k))
	}
	return raw, nil
}

// displayPath returns the path of a manifest entry for use in error messages.
func (l *LocalFiles) displayPath(file int) string {
	if l.packs != nil {
		return path.Base(l.listing.DiskPath(0))
	}
	return l.listing.DiskPath(int(l.files[file]))
}

// changedFilePath returns the path of the file whose modification changed chunk k.
func (l *LocalFiles) changedFilePath(k Chunk) string {
	return cmp.Or(l.findChangedPath(k.File), l.displayPath(k.File), "a file")
}

// findChangedPath returns the path of a file in a manifest entry that differs from the listing, or "".
func (l *LocalFiles) findChangedPath(file int) string {
	first, last := l.listedRange(file)
	for i := first; i < last; i++ {
		if l.listing.entries[i].mode.IsRegular() && l.listing.HasChanged(i) {
			return l.listing.DiskPath(i)
		}
	}
	return ""
}
