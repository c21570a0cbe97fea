package chunk

import (
	"fmt"
	"io"
	"os"
	"slices"
)

// ReadChunkUnverified is like ReadChunk but skips verification. Use it to send a chunk to a
// receiver that verifies the chunk. If the receiver reports corruption, call ReadChunk to check the
// local copy.
func (c *Content) ReadChunkUnverified(i int, dst []byte) ([]byte, error) {
	if !c.HasChunk(i) {
		return nil, fmt.Errorf("read chunk %d of %s: %w", i, c.object.digest, ErrNotFound)
	}
	k := c.manifest.Chunk(i)
	dst = slices.Grow(dst[:0], k.Size)[:k.Size]
	if err := readChunkData(c.root, k, dst); err != nil {
		return c.ReadChunk(i, dst) // ReadChunk classifies and handles the error
	}
	return dst, nil
}

// OpenChunk opens the file that holds chunk i, positioned at the start of the chunk, and starts to
// read the chunk into the page cache. Like ReadChunkUnverified, it does not verify the data. The
// caller must close the file.
func (c *Content) OpenChunk(i int) (*os.File, error) {
	if !c.HasChunk(i) {
		return nil, fmt.Errorf("open chunk %d of %s: %w", i, c.object.digest, ErrNotFound)
	}
	k := c.manifest.Chunk(i)
	if _, err := c.checkFileSize(k.File); err != nil {
		return nil, err
	}
	f, err := c.root.Open(dataFileName(k.File))
	if err != nil {
		return nil, err
	}
	if _, err := f.Seek(k.Offset, io.SeekStart); err != nil {
		_ = f.Close()
		return nil, err
	}
	startReadahead(f, k.Offset, int64(k.Size))
	return f, nil
}

// HasChunkHashes reports whether WriteChunk verifies each chunk. A version 1 manifest has only
// hashes of whole files.
func (m *Manifest) HasChunkHashes() bool { return m.sums != nil }
