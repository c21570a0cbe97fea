package chunk

import (
	"fmt"
	"sync/atomic"

	"github.com/zeebo/xxh3"
)

// Checksum is a fast checksum of a chunk that has already been verified against its Sum. Later
// reads compare the Checksum, which is ten times faster to compute. A Checksum detects accidental
// corruption but not deliberate tampering. Zero means unknown.
type Checksum uint64

// computeChecksum returns the XXH3 checksum of a chunk. The result is never zero.
func computeChecksum(raw []byte) Checksum { return Checksum(xxh3.Hash(raw) | 1) }

// checksumTable holds the Checksum of each chunk of one content, which takes 8 MiB of memory per
// TiB. The table is not persisted.
type checksumTable []atomic.Uint64

func (t checksumTable) matches(i int, checksum Checksum) bool {
	return Checksum(t[i].Load()) == checksum
}

func (t checksumTable) set(i int, checksum Checksum) { t[i].Store(uint64(checksum)) }

// attachChecksums points c at the checksum table of the content's record, allocating the table on
// first use.
func (c *Content) attachChecksums() {
	c.store.mu.Lock()
	defer c.store.mu.Unlock()
	if c.object.checksums == nil {
		c.object.checksums = make(checksumTable, c.manifest.numChunks)
	}
	c.checksums = c.object.checksums
}

// ChunkChecksum returns the checksum of chunk i, or zero if this process has not yet read or
// written the chunk.
func (c *Content) ChunkChecksum(i int) Checksum { return Checksum(c.checksums[i].Load()) }

// WriteChunkWithChecksum is like WriteChunk but verifies raw against checksum instead of the
// chunk's Sum. The checksum must come from a trusted node over a trusted network. A zero checksum
// falls back to WriteChunk.
func (c *Content) WriteChunkWithChecksum(i int, raw []byte, checksum Checksum) error {
	if checksum == 0 {
		return c.WriteChunk(i, raw)
	}
	if len(raw) != c.manifest.Chunk(i).Size || computeChecksum(raw) != checksum {
		return fmt.Errorf("write chunk %d of %s: %w", i, c.object.digest, ErrCorrupt)
	}
	return c.writeVerifiedChunk(i, raw, checksum)
}
