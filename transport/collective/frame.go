package collective

import (
	"encoding/binary"
	"errors"
	"fmt"

	"llmos/transport/codec/gradient"
)

// frameKind identifies the payload of a frame.
type frameKind uint8

const (
	kindHello    frameKind = 1 // JSON helloMessage
	kindWelcome  frameKind = 2 // JSON welcomeMessage
	kindReject   frameKind = 3 // JSON rejectMessage
	kindPart     frameKind = 4 // encoded floats: a contribution to a chunk of the receiver's slice
	kindSum      frameKind = 5 // encoded floats: a reduced chunk of the sender's slice
	kindGather   frameKind = 6 // bytes: the sender's data in an all-gather or barrier
	kindAbort    frameKind = 7 // JSON abortMessage
	maxFrameKind           = kindAbort
)

// operation identifies the collective that a frame belongs to, so that ranks that call different
// collectives get an error.
type operation uint8

const (
	opNone            operation = 0
	opAllReduce       operation = 1
	opBroadcast       operation = 2
	opAllGather       operation = 3 // all-gather of bytes
	opBarrier         operation = 4
	opReduceScatter   operation = 5
	opAllGatherFloats operation = 6
	maxOperation                = opAllGatherFloats
)

var operationNames = [...]string{"the rendezvous", "all-reduce", "broadcast", "all-gather", "barrier", "reduce-scatter", "all-gather"}

// String returns the name used in error messages.
func (o operation) String() string {
	if int(o) >= len(operationNames) {
		return fmt.Sprintf("operation %d", uint8(o))
	}
	return operationNames[o]
}

const (
	headerBytes     = 20
	wireVersion     = 2
	chunkElements   = 32 << 10          // uncompressed float32 values per frame
	maxPayloadBytes = chunkElements * 4 // limit for every kind of frame
)

// elementsPerChunk returns the number of elements per data frame for codec c. The count about fills
// a frame, except for top-k, where a full frame would delay the first sums too long.
func elementsPerChunk(c gradient.Codec) int {
	switch c {
	case gradient.BF16:
		return 2 * chunkElements
	case gradient.Int8:
		return 3 * chunkElements
	case gradient.TopK:
		return 8 * chunkElements
	}
	return chunkElements
}

// errCorruptFrame means that a frame is malformed, so the rest of the connection cannot be read
// either.
var errCorruptFrame = errors.New("corrupt frame")

// frameHeader precedes every payload. The fields are big-endian, with these sizes in bytes:
//
//	kind 1 | version 1 | operation 1 | codec 1 | slice 2 | zero 2 | chunk 4 | sequence 4 | length 4
type frameHeader struct {
	kind   frameKind
	op     operation
	codec  gradient.Codec // for kindPart and kindSum
	slice  uint16         // the rank that owns the slice
	chunk  uint32         // index within the slice
	seq    uint32         // sequence number of the collective, modulo 2^32
	length uint32         // payload size in bytes
}

// appendTo appends the encoded header to b.
func (h frameHeader) appendTo(b []byte) []byte {
	b = append(b, byte(h.kind), wireVersion, byte(h.op), byte(h.codec))
	b = binary.BigEndian.AppendUint16(b, h.slice)
	b = append(b, 0, 0)
	b = binary.BigEndian.AppendUint32(b, h.chunk)
	b = binary.BigEndian.AppendUint32(b, h.seq)
	return binary.BigEndian.AppendUint32(b, h.length)
}

// decodeHeader decodes and validates a header of exactly headerBytes.
func decodeHeader(b []byte) (frameHeader, error) {
	if len(b) != headerBytes {
		return frameHeader{}, fmt.Errorf("%w: the header is %d bytes long, expected %d", errCorruptFrame, len(b), headerBytes)
	}
	if b[1] != wireVersion {
		return frameHeader{}, fmt.Errorf("%w: the frame has protocol version %d, but this program supports version %d", errCorruptFrame, b[1], wireVersion)
	}
	h := frameHeader{kind: frameKind(b[0]), op: operation(b[2]), codec: gradient.Codec(b[3]), slice: binary.BigEndian.Uint16(b[4:]),
		chunk: binary.BigEndian.Uint32(b[8:]), seq: binary.BigEndian.Uint32(b[12:]), length: binary.BigEndian.Uint32(b[16:])}
	if h.kind == 0 || h.kind > maxFrameKind || h.op > maxOperation || !h.codec.Valid() || b[6] != 0 || b[7] != 0 {
		return frameHeader{}, fmt.Errorf("%w: invalid header % x", errCorruptFrame, b)
	}
	if h.length > maxPayloadBytes {
		return frameHeader{}, fmt.Errorf("%w: the payload is %d bytes long; the limit is %d", errCorruptFrame, h.length, maxPayloadBytes)
	}
	if (h.kind == kindPart || h.kind == kindSum) && h.length == 0 {
		return frameHeader{}, fmt.Errorf("%w: the data frame has no payload", errCorruptFrame)
	}
	return h, nil
}

// elementRange is a half-open range of elements.
type elementRange struct{ from, to int }

func (r elementRange) len() int { return r.to - r.from }

// rankSlice returns the range of n elements that rank owns. Slice sizes differ by at most one. If
// there are fewer elements than ranks, some slices are empty.
func rankSlice(n, world, rank int) elementRange {
	size, rest := n/world, n%world
	from := rank*size + min(rank, rest)
	to := from + size
	if rank < rest {
		to++
	}
	return elementRange{from, to}
}
