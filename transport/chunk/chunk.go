// Package chunk is a node's content-addressed store for checkpoints, datasets and weights. Content
// is a file or a directory, identified by the digest of its manifest. Each file is split into
// chunks, and each chunk holds data of a single numeric type.
//
// A Store keeps each content once, as ordinary files, so that the node's tasks can receive the
// files as hard links or reflinks. The store's size is bounded: content that is neither pinned nor
// open is evicted, least recently used first. Incomplete content can be read, awaited and completed
// chunk by chunk, and survives a crash. Reads are verified against the chunk's hash. A corrupt
// chunk is marked as missing, so the next fetch repairs the chunk.
//
// HashFiles describes a user's local files as content without copying the files into a store. Package
// dirtree stores directories as content.
//
// This package does no network I/O. Package swarm transfers chunks between nodes, and package codec
// compresses chunks. Callers decide which content to keep and for how long.
package chunk

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"llmos/transport/codec"
)

// MaxSize is the maximum chunk size in bytes.
const MaxSize = codec.MaxChunkBytes

// Digest is the SHA-256 hash of an encoded manifest. A Digest identifies content.
type Digest [sha256.Size]byte

// String returns the digest in hexadecimal.
func (d Digest) String() string { return hex.EncodeToString(d[:]) }

// DigestFromBytes converts b to a Digest. It returns an error if b has the wrong length.
func DigestFromBytes(b []byte) (Digest, error) {
	if len(b) != sha256.Size {
		return Digest{}, fmt.Errorf("a digest must be %d bytes long, not %d", sha256.Size, len(b))
	}
	return Digest(b), nil
}

// Chunk is a contiguous range of one file.
type Chunk struct {
	File   int   // index in Manifest.Entries
	Offset int64 // byte offset in the file
	Size   int   // 1 to MaxSize
	DType  codec.DType
	// Sum is the hash of the chunk's bytes. Sum is zero in version 1 manifests, which have only a
	// hash per file.
	Sum Sum
}

// Origin identifies a chunk among all content.
type Origin struct {
	Content Digest
	Chunk   int
}

// Range is the half-open range [From, To) of chunk indices.
type Range struct{ From, To int }

// AppendChunk adds chunk i to ranges, and extends the last range if possible.
func AppendChunk(ranges []Range, i int) []Range {
	if last := len(ranges) - 1; last >= 0 && ranges[last].To == i {
		ranges[last].To++
		return ranges
	}
	return append(ranges, Range{From: i, To: i + 1})
}

// Errors of this package. Test for them with errors.Is.
var (
	// ErrUnsupportedSource means that the source files cannot be stored. Retrying does not help.
	ErrUnsupportedSource = errors.New("the files cannot be stored")
	// ErrSourceChanged means that a source file changed while being read, so the file is probably
	// still being written.
	ErrSourceChanged = errors.New("the files are still being written")
	// ErrCorrupt means that data does not match its hash, or that a manifest does not match its
	// digest.
	ErrCorrupt = errors.New("integrity check failed")
	// ErrNotFound means that the store does not have the content, or does not have the requested
	// chunk yet.
	ErrNotFound = errors.New("the content is not in the store")
	// ErrNoSpace means that the disk is too full or that the store has reached its size limit.
	ErrNoSpace = errors.New("not enough disk space")
)

// DetailedError is one of this package's sentinel errors with a detail for users. A caller that
// words its own message can use the detail without the text of the errors around it.
type DetailedError struct{ Kind, Detail error }

func (e DetailedError) Error() string { return e.Kind.Error() + ": " + e.Detail.Error() }

func (e DetailedError) Unwrap() []error { return []error{e.Kind, e.Detail} }
