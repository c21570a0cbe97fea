package chunk

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// maxKeptBytes limits the chunks that HashFiles keeps in memory, so that an upload need not open small files again.
const maxKeptBytes = 256 << 20

// LocalFiles presents files outside any store as content, so that a user can push them. The files
// must not change; ReadChunk detects a changed chunk. LocalFiles is safe for concurrent use.
type LocalFiles struct {
	manifest  *Manifest
	files     []TreeFile // by manifest entry
	checksums []Checksum // by chunk
	kept      [][]byte   // by chunk
	cache     *HashCache
}

// HashFiles builds the manifest of content with the given name and files, without copying any data. cache can be nil.
// If onRead is not nil, it is called with the size of each chunk that has been read.
func HashFiles(ctx context.Context, name string, files []TreeFile, cache *HashCache, onRead func(bytes int64)) (*LocalFiles, error) {
	m, files, err := listFiles(name, files)
	if err != nil {
		return nil, err
	}
	l := &LocalFiles{manifest: m, files: files, cache: cache}
	err = ForEachParallel(ctx, len(files), func(file int, _ []byte) error {
		f := &files[file]
		if f.Data != nil {
			f.Reader = bytes.NewReader(f.Data)
		}
		if cached := cache.find(f); cached != nil {
			f.Spans = cached.Spans
		}
		m.Entries[file].spans = f.layout(f.Reader)
		return nil
	})
	if err != nil {
		return nil, err
	}
	m.buildChunkIndex()
	sums, err := l.hashChunks(ctx, onRead)
	if err != nil {
		return nil, err
	}
	if err := m.finalize(sums); err != nil {
		return nil, unsupportedSourceError("%v", err)
	}
	cache.save(l)
	return l, nil
}

// hashChunks returns the hashes of all chunks and records the chunks' checksums.
func (l *LocalFiles) hashChunks(ctx context.Context, onRead func(int64)) ([]Sum, error) {
	var progressMu sync.Mutex
	var keptBytes atomic.Int64
	m := l.manifest
	sums := make([]Sum, m.numChunks)
	l.checksums = make([]Checksum, m.numChunks)
	l.kept = make([][]byte, m.numChunks)
	return sums, ForEachParallel(ctx, m.numChunks, func(i int, buf []byte) error {
		k := m.Chunk(i)
		f := &l.files[k.File]
		if cached := l.cache.find(f); cached != nil {
			n := i - m.FileChunks(k.File).From
			sums[i] = cached.Sums[n]
			l.checksums[i] = cached.Checksums[n]
			return nil
		}
		raw := buf[:k.Size]
		if _, err := f.Reader.ReadAt(raw, k.Offset); err != nil {
			return err
		}
		var hashes chunkHashes
		if k.Size == MaxSize && isZero(raw) {
			hashes = zeroChunkHashes()
		} else {
			hashes = chunkHashes{manifestV3.hashChunk(raw), computeChecksum(raw)}
		}
		sums[i] = hashes.sum
		l.checksums[i] = hashes.checksum
		if f.Spans != nil && keptBytes.Add(int64(k.Size)) <= maxKeptBytes {
			l.kept[i] = bytes.Clone(raw)
		}
		if onRead != nil && f.Data == nil {
			progressMu.Lock()
			defer progressMu.Unlock()
			onRead(int64(k.Size))
		}
		return nil
	})
}

// isZero reports whether data, which must not be empty, has only zeros.
func isZero(data []byte) bool { return data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1]) }

// Manifest returns the manifest of the files.
func (l *LocalFiles) Manifest() *Manifest { return l.manifest }

// ReadChunk reads chunk i, reusing dst if dst has enough capacity. The error wraps ErrSourceChanged
// if the chunk has changed since HashFiles.
func (l *LocalFiles) ReadChunk(i int, dst []byte) ([]byte, error) {
	if l.kept[i] != nil {
		return append(dst[:0], l.kept[i]...), nil
	}
	k := l.manifest.Chunk(i)
	dst = slices.Grow(dst[:0], k.Size)[:k.Size]
	if _, err := l.files[k.File].Reader.ReadAt(dst, k.Offset); err != nil {
		return nil, err
	}
	if l.files[k.File].Hashes == nil && computeChecksum(dst) != l.checksums[i] {
		l.cache.remove() // the cache may have missed the change
		return nil, fmt.Errorf("%w: %s has changed since its checksum was computed", ErrSourceChanged, l.manifest.Entries[k.File].Path)
	}
	return dst, nil
}
