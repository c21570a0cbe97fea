package clienttransfer

import (
	"fmt"
	"math"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// initialZstdBytes is how much untyped data a worker always compresses with zstd. A small transfer,
// such as an edit of a project, ends before the speed of the link is known.
const initialZstdBytes = 2 << 20

// chunkEncoder compresses the chunks of one worker with the codec that suits the link.
type chunkEncoder struct {
	selector *codec.Selector
	bytes    int
	encoder  codec.Encoder
	buf      []byte
}

func (e *chunkEncoder) selectCodec(link codec.LinkStats, dtype codec.DType, raw []byte) (codec.Codec, error) {
	e.bytes += len(raw)
	if dtype == codec.Bytes && e.bytes <= initialZstdBytes {
		return codec.Zstd, nil
	}
	return e.selector.Select(link, dtype, nil, raw)
}

// encode returns the message for chunk i. Its data is raw itself, or is valid until the next call.
func (e *chunkEncoder) encode(link codec.LinkStats, i int, dtype codec.DType, raw []byte) (*pb.ContentChunk, error) {
	selected, err := e.selectCodec(link, dtype, raw)
	if err != nil {
		return nil, fmt.Errorf("choose how to encode chunk %d: %w", i, err)
	}
	if selected == codec.Plain {
		return plainChunk(i, raw), nil
	}
	start := time.Now()
	data, used, err := e.encoder.Encode(e.buf[:0], selected, dtype, raw)
	if err != nil {
		return nil, fmt.Errorf("encode chunk %d: %w", i, err)
	}
	e.buf = data
	e.selector.ObserveEncode(used, dtype, len(raw), len(data), time.Since(start))
	return &pb.ContentChunk{Number: int32(i), Codec: int32(used), Data: data}, nil
}

func plainChunk(i int, raw []byte) *pb.ContentChunk {
	return &pb.ContentChunk{Number: int32(i), Codec: int32(codec.Plain), Data: raw}
}

// chunkDecoder decompresses the chunks of one worker.
type chunkDecoder struct {
	decoder codec.Decoder
	buf     []byte
}

// write decodes k and writes the result to c, which verifies the chunk. k.Number must be valid.
func (d *chunkDecoder) write(c chunkWriter, k *pb.ContentChunk) error {
	at := c.Manifest().Chunk(int(k.Number))
	if k.Codec < 0 || k.Codec > math.MaxUint8 {
		return fmt.Errorf("decode chunk %d: %w", k.Number, codec.ErrUnknownCodec)
	}
	if codec.Codec(k.Codec) == codec.Plain && len(k.Data) == at.Size {
		return c.WriteChunk(int(k.Number), k.Data)
	}
	d.buf = slices.Grow(d.buf[:0], at.Size)[:at.Size]
	if err := d.decoder.Decode(d.buf, codec.Codec(k.Codec), at.DType, k.Data); err != nil {
		return fmt.Errorf("decode chunk %d: %w", k.Number, err)
	}
	return c.WriteChunk(int(k.Number), d.buf)
}

// checkChunkNumber returns an error unless k names a chunk of m.
func checkChunkNumber(m *chunk.Manifest, k *pb.ContentChunk) error {
	if k == nil || k.Number < 0 || int(k.Number) >= m.NumChunks() {
		return fmt.Errorf("there is no chunk %d: %w", k.GetNumber(), codec.ErrCorrupt)
	}
	return nil
}
