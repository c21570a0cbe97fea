package chunk

import (
	"crypto/sha256"
	"slices"
	"sync"

	"lukechampine.com/blake3"
)

// Sum is the hash of a chunk's bytes.
type Sum [sha256.Size]byte

// manifestVersion selects a manifest's encoding and hash function.
type manifestVersion uint8

const (
	manifestV3 manifestVersion = iota // BLAKE3 per chunk
	manifestV2                        // SHA-256 per chunk
	manifestV1                        // SHA-256 per file, no chunk hashes
)

// hashChunk returns the hash of a chunk. BLAKE3 takes 1/15 of the time of SHA-256 on CPUs without
// SHA instructions, and 2/3 of the time on CPUs with them.
func (v manifestVersion) hashChunk(raw []byte) Sum {
	if v == manifestV2 {
		return sha256.Sum256(raw)
	}
	if len(raw) <= serialHashBytes {
		return blake3.Sum256(raw)
	}
	h := hasherPool.Get().(*blake3.Hasher)
	defer hasherPool.Put(h)
	h.Reset()
	for piece := range slices.Chunk(raw, serialHashBytes) {
		_, _ = h.Write(piece) // cannot fail
	}
	var sum Sum
	h.Sum(sum[:0])
	return sum
}

// serialHashBytes is the longest input that the library hashes on the calling goroutine. The library
// spreads longer input over all cores, which would defeat the limits on workers.
const serialHashBytes = 64 << 10

var hasherPool = sync.Pool{New: func() any { return blake3.New(len(Sum{}), nil) }}
