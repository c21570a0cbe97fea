package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

const (
	maxPieceBytes             = 1 << 20 // size limit for a compressed log piece
	maxDecompressedPieceBytes = 2 << 20 // size limit for a decompressed log piece
	// Kept small, because agent memory matters more than compression ratio.
	zstdWindowBytes  = 256 << 10
	frameHeaderBytes = 8 // length and CRC32C of a stored piece
)

// errCorruptReplica indicates that a log replica contains data that cannot be decoded.
var errCorruptReplica = errors.New("the log replica is corrupt")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var zstdEncoder = sync.OnceValue(func() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindowBytes), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(fmt.Sprintf("logstore: invalid zstd options: %v", err))
	}
	return e
})

var zstdDecoder = sync.OnceValue(func() *zstd.Decoder {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxMemory(maxDecompressedPieceBytes))
	if err != nil {
		panic(fmt.Sprintf("logstore: invalid zstd options: %v", err))
	}
	return d
})

// compressChunks encodes chunks as the zstd-compressed payload of a LogPiece.
func compressChunks(chunks []*pb.LogChunk) ([]byte, error) {
	if len(chunks) == 0 {
		return nil, nil
	}
	var plain []byte
	for _, c := range chunks {
		plain = binary.AppendUvarint(plain, uint64(proto.Size(c)))
		var err error
		if plain, err = (proto.MarshalOptions{}).MarshalAppend(plain, c); err != nil {
			return nil, fmt.Errorf("cannot encode log data: %w", err)
		}
	}
	return zstdEncoder().EncodeAll(plain, nil), nil
}

// decompressChunks decodes the payload of a LogPiece.
func decompressChunks(packed []byte) (chunks []*pb.LogChunk, err error) {
	if len(packed) == 0 {
		return nil, nil
	}
	plain, err := zstdDecoder().DecodeAll(packed, nil)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errCorruptReplica, err)
	}
	for len(plain) > 0 {
		size, n := binary.Uvarint(plain)
		if n <= 0 || size > uint64(len(plain)-n) {
			return nil, errCorruptReplica
		}
		c := &pb.LogChunk{}
		if err := proto.Unmarshal(plain[n:n+int(size)], c); err != nil {
			return nil, fmt.Errorf("%w: %w", errCorruptReplica, err)
		}
		chunks, plain = append(chunks, c), plain[n+int(size):]
	}
	return chunks, nil
}

// encodeFrame encodes a piece for storage. It omits the task and queue, which are part of the
// segment's key.
func encodeFrame(p *pb.LogPiece) ([]byte, error) {
	body, err := proto.Marshal(&pb.LogPiece{After: p.After, Next: p.Next, Chunks: p.Chunks, End: p.End, TimeMs: p.TimeMs})
	if err != nil {
		return nil, fmt.Errorf("cannot encode a log frame: %w", err)
	}
	out := make([]byte, frameHeaderBytes, frameHeaderBytes+len(body))
	binary.LittleEndian.PutUint32(out, uint32(len(body)))
	binary.LittleEndian.PutUint32(out[4:], crc32.Checksum(body, castagnoli))
	return append(out, body...), nil
}

// decodeFrames returns the intact pieces of a segment and their total size. A crash may have
// truncated the last frame.
func decodeFrames(data []byte) (pieces []*pb.LogPiece, validBytes int64) {
	for rest := data; len(rest) >= frameHeaderBytes; {
		size := binary.LittleEndian.Uint32(rest)
		if int64(size) > int64(len(rest)-frameHeaderBytes) {
			break
		}
		body := rest[frameHeaderBytes : frameHeaderBytes+size]
		p := &pb.LogPiece{}
		if crc32.Checksum(body, castagnoli) != binary.LittleEndian.Uint32(rest[4:]) || proto.Unmarshal(body, p) != nil {
			break
		}
		pieces, validBytes, rest = append(pieces, p), validBytes+frameHeaderBytes+int64(size), rest[frameHeaderBytes+size:]
	}
	return pieces, validBytes
}
