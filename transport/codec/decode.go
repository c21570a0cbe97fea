package codec

import (
	"fmt"

	"github.com/klauspost/compress/zstd"
)

// Decoder decodes chunks. A Decoder reuses its buffers between calls and is not safe for concurrent
// use. The zero value is ready to use.
type Decoder struct {
	zstd    *zstd.Decoder
	planes  bytePlanes
	classes exponentClassifier
	digits  digitCoder
}

// Decode decodes src, which Encode produced with codec c and type t, into dst. dst must have
// exactly the length of the original chunk and must not overlap src. After an error, the contents
// of dst are undefined.
func (d *Decoder) Decode(dst []byte, c Codec, t DType, src []byte) error {
	if len(dst) > MaxChunkBytes {
		return fmt.Errorf("decode %d bytes: %w", len(dst), errTooLong)
	}
	switch c {
	case Plain:
		if len(src) != len(dst) {
			return fmt.Errorf("plain chunk of %d bytes, want %d: %w", len(src), len(dst), ErrCorrupt)
		}
		copy(dst, src)
		return nil
	case Zstd:
		return d.decodeZstd(dst, src)
	case Huff, Pack:
		return d.decodeBlocks(dst, t, nil, src)
	}
	return fmt.Errorf("decode %v: %w", c, ErrUnknownCodec)
}

// DecodeDelta applies src, which EncodeDelta produced, to base and writes the result to dst. base
// must be the version that the sender used. dst may be the same slice as base. After an error, the
// contents of dst are undefined.
func (d *Decoder) DecodeDelta(dst []byte, t DType, base, src []byte) error {
	if len(base) != len(dst) {
		return fmt.Errorf("cannot decode %d bytes against a delta base of %d bytes: %w", len(dst), len(base), ErrBaseLength)
	}
	if len(dst) > MaxChunkBytes {
		return fmt.Errorf("decode %d bytes: %w", len(dst), errTooLong)
	}
	return d.decodeBlocks(dst, t, base, src)
}

// decodeBlocks is the inverse of Encoder.appendBlocks.
func (d *Decoder) decodeBlocks(dst []byte, t DType, base, src []byte) error {
	size := blockSize(t.Width())
	for len(dst) >= t.Width() {
		n := min(size, len(dst)-len(dst)%t.Width())
		var (
			b   []byte
			err error
		)
		if base != nil {
			b, base = base[:n], base[n:]
		}
		if src, err = d.decodeBlock(dst[:n], t, b, src); err != nil {
			return fmt.Errorf("decode %v: %w", t, err)
		}
		dst = dst[n:]
	}
	if len(src) != len(dst) {
		return fmt.Errorf("decode %v: %d bytes at the end, want %d: %w", t, len(src), len(dst), ErrCorrupt)
	}
	copy(dst, src)
	return nil
}

func (d *Decoder) decodeZstd(dst, src []byte) error {
	if d.zstd == nil {
		dec, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(MaxChunkBytes),
			zstd.WithDecoderMaxWindow(MaxChunkBytes), zstd.WithDecodeAllCapLimit(true))
		if err != nil {
			return fmt.Errorf("start zstd: %w", err)
		}
		d.zstd = dec
	}
	out, err := d.zstd.DecodeAll(src, dst[:0:len(dst)])
	if err != nil {
		return fmt.Errorf("zstd: %w: %w", ErrCorrupt, err)
	}
	if len(out) != len(dst) {
		return fmt.Errorf("zstd chunk of %d bytes, want %d: %w", len(out), len(dst), ErrCorrupt)
	}
	return nil
}
