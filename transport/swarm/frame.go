package swarm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// A frame is a header followed by an optional payload. The header has these fields, by byte offset:
//
//	 0  kind
//	 1  codec
//	 2  integrity  integrityMode of the payload
//	 3  zero
//	 4  index      index of the chunk or manifest piece
//	 8  size       decoded size; in a request, the number of chunks starting at index
//	12  length     payload size, including the tag
//	16  nonce      12 bytes; if unencrypted, the first 8 hold the chunk's checksum
//	28  crc        CRC-32C of the preceding bytes
//
// All numbers are little-endian. A payload ends with a 16-byte tag, either an AES-128-GCM tag or a
// checksum. The tag also covers the content's digest and the header, so one chunk cannot be
// substituted for another in transit.
//
// Without encryption, an uncompressed chunk can have a header tag, which does not cover the payload.
// The receiver does not parse such a payload, and verifies it against the manifest or the header's
// checksum anyway.
//
// A control frame has no payload. Its header is followed by a tag; see controlStream.
const (
	headerBytes              = 32
	tagBytes                 = 16
	nonceBytes               = 12
	maxPayloadBytes          = chunk.MaxSize + tagBytes
	maxFrameBytes            = headerBytes + maxPayloadBytes
	authenticatedHeaderBytes = 16 // leading header bytes that the tag covers
	keyBytes                 = 16
	crcOffset                = 28
	maxChunkIndex            = 1 << 24 // more chunks than the largest manifest can list
	maxChunksPerRequest      = 1 << 10 // chunks in one request frame
)

// frameKind is the type of a frame. The values are part of the wire protocol and must not change.
type frameKind uint8

const (
	kindChunk            frameKind = 1  // from the source: a chunk
	kindManifest         frameKind = 2  // from the source: a piece of the manifest
	kindKeepalive        frameKind = 3  // from the source: the source is alive but has nothing to send
	kindUnavailable      frameKind = 4  // from the source: a requested chunk will never be available; ends the connection
	kindRequestChunks    frameKind = 5  // from the receiver: send these chunks as soon as they are available
	kindCancelChunks     frameKind = 6  // from the receiver: cancel the requests for these chunks, unless already in progress
	kindRequestManifest  frameKind = 7  // from the receiver: send the manifest
	kindCodecExplanation frameKind = 8  // from the source: human-readable reason for the choice of codec
	kindReportCorrupt    frameKind = 9  // from the receiver: this chunk did not match the manifest
	kindOfferStripes     frameKind = 10 // from the source: additional connections may speed up the transfer
)

// hasPayload reports whether k is a data frame. All other frames are control frames.
func (k frameKind) hasPayload() bool {
	return k == kindChunk || k == kindManifest || k == kindCodecExplanation
}

// integrityMode selects how a payload is protected.
type integrityMode uint8

const (
	integrityChecksum       integrityMode = 1 // XXH3-128; detects accidental corruption but not tampering
	integrityAEAD           integrityMode = 2 // AES-GCM
	integrityHeaderChecksum integrityMode = 3 // XXH3-128 of the header
	// The value 4 is reserved.
)

func (m integrityMode) hasHeaderTag() bool { return m == integrityHeaderChecksum }

// frameHeader is a decoded frame header.
type frameHeader struct {
	kind      frameKind
	codec     codec.Codec
	integrity integrityMode
	index     int
	size      int
	length    int
	nonce     [nonceBytes]byte
}

// setChunkChecksum stores the chunk's checksum in the nonce field, which unencrypted frames do not
// otherwise use. On a trusted network the receiver verifies this checksum instead of the
// cryptographic hash, which would be the receiver's largest CPU cost.
func (h *frameHeader) setChunkChecksum(m chunk.Checksum) {
	binary.LittleEndian.PutUint64(h.nonce[:], uint64(m))
}

// chunkChecksum returns the checksum stored by setChunkChecksum, or zero for an encrypted frame.
func (h *frameHeader) chunkChecksum() chunk.Checksum {
	if h.integrity == integrityAEAD {
		return 0
	}
	return chunk.Checksum(binary.LittleEndian.Uint64(h.nonce[:]))
}

// errInvalidFrame means that a frame violates the protocol, so the connection cannot be used
// further.
var errInvalidFrame = errors.New("invalid frame")

// errIntegrityCheck means that a payload does not match its tag. Only that frame is affected.
var errIntegrityCheck = errors.New("chunk integrity check failed")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// marshalTo writes the header into the first headerBytes of b.
func (h *frameHeader) marshalTo(b []byte) {
	b[0], b[1], b[2], b[3] = byte(h.kind), byte(h.codec), byte(h.integrity), 0
	binary.LittleEndian.PutUint32(b[4:], uint32(h.index))
	binary.LittleEndian.PutUint32(b[8:], uint32(h.size))
	binary.LittleEndian.PutUint32(b[12:], uint32(h.length))
	copy(b[16:crcOffset], h.nonce[:])
	binary.LittleEndian.PutUint32(b[crcOffset:], crc32.Checksum(b[:crcOffset], castagnoli))
}

// parseHeader decodes and validates a frame header.
func parseHeader(b []byte) (h frameHeader, err error) {
	if len(b) < headerBytes {
		return h, fmt.Errorf("%w: the header is truncated", errInvalidFrame)
	}
	if binary.LittleEndian.Uint32(b[crcOffset:]) != crc32.Checksum(b[:crcOffset], castagnoli) {
		return h, fmt.Errorf("%w: header checksum mismatch", errInvalidFrame)
	}
	h = frameHeader{kind: frameKind(b[0]), codec: codec.Codec(b[1]), integrity: integrityMode(b[2]), index: int(binary.LittleEndian.Uint32(b[4:])),
		size: int(binary.LittleEndian.Uint32(b[8:])), length: int(binary.LittleEndian.Uint32(b[12:]))}
	copy(h.nonce[:], b[16:])
	if reason := h.invalidReason(b[3]); reason != "" {
		return h, fmt.Errorf("%w: %s", errInvalidFrame, reason)
	}
	return h, nil
}

// invalidReason returns why the header is invalid, or "" if the header is valid. zero is the
// header's reserved byte.
func (h *frameHeader) invalidReason(zero byte) string {
	switch h.kind {
	case kindChunk, kindManifest, kindCodecExplanation:
		switch {
		case h.integrity < integrityChecksum || h.integrity > integrityHeaderChecksum:
			return "unknown integrity mode"
		case h.integrity.hasHeaderTag() && (h.kind != kindChunk || h.codec != codec.Plain || h.length != h.size+tagBytes):
			return "only an uncompressed chunk may have a header tag"
		case h.size > chunk.MaxSize || h.length < tagBytes || h.length > h.size+tagBytes:
			return fmt.Sprintf("a chunk of %d bytes cannot have a payload of %d bytes", h.size, h.length)
		}
	case kindKeepalive, kindUnavailable, kindRequestChunks, kindCancelChunks, kindRequestManifest, kindReportCorrupt, kindOfferStripes:
		if h.integrity != integrityAEAD || h.length != tagBytes {
			return "the control frame has no tag"
		}
		if h.codec != 0 || h.nonce != [nonceBytes]byte{} {
			return "the control frame has fields that only data frames may set"
		}
		if h.size > maxChunksPerRequest {
			return fmt.Sprintf("the frame refers to %d chunks; the limit is %d", h.size, maxChunksPerRequest)
		}
	default:
		return fmt.Sprintf("unknown frame type %d", h.kind)
	}
	if zero != 0 || h.index > maxChunkIndex {
		return "the chunk index is out of range, or a reserved byte is not zero"
	}
	return ""
}
