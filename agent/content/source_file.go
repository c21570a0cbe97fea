package content

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sync/errgroup"

	"llmos/transport/chunk"
)

// This file reads a file of a chunkSource.

const (
	// A sequential reader gets 1/readAheadDivisor of what it has read in advance, which also limits the
	// data that is fetched in vain.
	readAheadDivisor = 4
	maxReadAhead     = 16 // chunks
	// maxChunksPerCopy limits the chunks that the copy of one file reads at a time.
	maxChunksPerCopy = 4
)

// SourceFile reads one file of stored content, from this node or from other nodes. A SourceFile is
// safe for concurrent use.
type SourceFile struct {
	source *chunkSource
	path   string // in the manifest
	size   int64

	mu                sync.Mutex
	runStart, runLast int // the chunks of the current sequential read
}

// Locate returns the manifest and the file's position in it.
func (f *SourceFile) Locate(ctx context.Context) (m *chunk.Manifest, file int, err error) {
	if m, err = f.source.Manifest(ctx); err != nil {
		return nil, 0, err
	}
	file, found := m.FindFile(f.path)
	if !found || m.Entries[file].Size != f.size {
		return nil, 0, fmt.Errorf("%w: the content lacks the file %q", chunk.ErrCorrupt, f.path)
	}
	return m, file, nil
}

// ReadAt fills dst with the data at offset. The range must be within the file.
func (f *SourceFile) ReadAt(ctx context.Context, dst []byte, offset int64) error {
	m, file, err := f.Locate(ctx)
	if err != nil {
		return err
	}
	start := func(i int) *cachedChunk {
		return f.source.all.cache.start(chunk.Origin{Content: m.Digest(), Chunk: i}, m.Chunk(i).Size, func() ([]byte, error) {
			return f.source.readChunk(context.Background(), m, i) // several readers can share the result
		})
	}
	for len(dst) > 0 {
		i := m.ChunkAt(file, offset)
		wanted := start(i)
		last := min(i+f.readAhead(i), m.FileChunks(file).To-1)
		for next := i + 1; next <= last; next++ {
			start(next)
		}
		data, err := wanted.wait(ctx)
		if err != nil {
			return err
		}
		n := copy(dst, data[offset-m.Chunk(i).Offset:])
		dst = dst[n:]
		offset += int64(n)
	}
	return nil
}

// readAhead records a read of chunk i, and returns the number of further chunks to request.
func (f *SourceFile) readAhead(i int) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case i == f.runLast+1:
		f.runLast = i
	case i == f.runLast, i == f.runLast-1: // the kernel's concurrent requests can arrive out of order
	default:
		f.runStart = i
		f.runLast = i
	}
	return min((f.runLast-f.runStart)/readAheadDivisor, maxReadAhead)
}

// ReadAll returns the whole file.
func (f *SourceFile) ReadAll(ctx context.Context) ([]byte, error) {
	data := make([]byte, f.size)
	return data, f.ReadAt(ctx, data, 0)
}

// CopyTo writes the file to out, which must be empty. The chunks of zeros become holes.
func (f *SourceFile) CopyTo(ctx context.Context, out *os.File) error {
	m, file, err := f.Locate(ctx)
	if err != nil {
		return err
	}
	if err := out.Truncate(f.size); err != nil {
		return err
	}
	copies, copyCtx := errgroup.WithContext(ctx)
	copies.SetLimit(maxChunksPerCopy)
	chunks := m.FileChunks(file)
	for i := chunks.From; i < chunks.To && copyCtx.Err() == nil; i++ {
		if m.IsZeroChunk(i) {
			continue
		}
		copies.Go(func() error {
			data, err := f.source.readChunk(copyCtx, m, i)
			if err != nil {
				return err
			}
			return chunk.WriteWithHoles(out, data, m.Chunk(i).Offset)
		})
	}
	if err := copies.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// ReaderAt returns the file as an io.ReaderAt whose reads use ctx.
func (f *SourceFile) ReaderAt(ctx context.Context) io.ReaderAt { return sourceReaderAt{ctx, f} }

// sourceReaderAt adapts a SourceFile to io.ReaderAt.
type sourceReaderAt struct {
	ctx  context.Context
	file *SourceFile
}

func (r sourceReaderAt) ReadAt(dst []byte, offset int64) (int, error) {
	n := min(int64(len(dst)), max(r.file.size-offset, 0))
	if err := r.file.ReadAt(r.ctx, dst[:n], offset); err != nil {
		return 0, err
	}
	if n < int64(len(dst)) {
		return int(n), io.EOF
	}
	return int(n), nil
}
