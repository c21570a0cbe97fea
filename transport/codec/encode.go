package codec

import (
	"fmt"

	"github.com/klauspost/compress/zstd"
)

// Encoder encodes chunks. An Encoder reuses its buffers between calls and is not safe for
// concurrent use. The zero value is ready to use.
type Encoder struct {
	sparse         sparseEncoder
	zstd           *zstd.Encoder
	sample         planeSample
	planes         bytePlanes
	classes        exponentClassifier
	digits         digitCoder
	sampleEncoding []byte // result of encodeSampleWithoutBase
}

// Encode encodes the chunk src, which holds elements of type t, and appends at most len(src) bytes
// to dst. It returns the codec actually used: c, or Plain if c saves too little. src should start
// at an element boundary; a partial element at the end is stored unchanged. src must not overlap
// dst and is not retained.
func (e *Encoder) Encode(dst []byte, c Codec, t DType, src []byte) (out []byte, used Codec, err error) {
	if len(src) > MaxChunkBytes {
		return dst, Plain, fmt.Errorf("encode %d bytes: %w", len(src), errTooLong)
	}
	switch c {
	case Plain:
		return append(dst, src...), Plain, nil
	case Zstd:
		if out, err = e.appendZstd(dst, src); err != nil {
			return dst, Plain, err
		}
	case Huff, Pack:
		out = e.appendBlocks(dst, c, t, nil, src)
	default:
		return dst, Plain, fmt.Errorf("encode as %v: %w", c, ErrUnknownCodec)
	}
	if len(out)-len(dst) >= len(src)-len(src)/minSavingsDivisor {
		return append(out[:len(dst)], src...), Plain, nil
	}
	return out, c, nil
}

// EncodeDelta appends to dst the difference between src and base, an earlier version of the same
// data. If the delta is large and not smaller than the estimated output of Encode, dst is returned
// unchanged and ok is false; the caller should then use Encode.
func (e *Encoder) EncodeDelta(dst []byte, t DType, base, src []byte) (out []byte, ok bool, err error) {
	if len(base) != len(src) {
		return dst, false, fmt.Errorf("cannot encode %d bytes against a delta base of %d bytes: %w", len(src), len(base), ErrBaseLength)
	}
	if len(src) > MaxChunkBytes {
		return dst, false, fmt.Errorf("encode %d bytes: %w", len(src), errTooLong)
	}
	out = e.appendBlocks(dst, Pack, t, base, src)
	// The sample can consist of zeros, so it must not overrule a small delta.
	if float64(len(out)-len(dst)) < smallDeltaRatio*float64(len(src)) {
		return out, true, nil
	}
	if e.sampleEncoding, err = e.encodeSampleWithoutBase(t, src); err != nil {
		return dst, false, err
	}
	// Compare the compression ratio of the delta with the ratio of the sample.
	if sample := min(len(src), deltaSampleBytes); (len(out)-len(dst))*sample >= len(e.sampleEncoding)*len(src) {
		return out[:len(dst)], false, nil
	}
	return out, true, nil
}

// An encoding must save at least 1/minSavingsDivisor of a chunk to be worth decoding.
const minSavingsDivisor = 64

// deltaSampleBytes is the size of the sample that EncodeDelta uses to estimate the output size of
// Encode.
const deltaSampleBytes = 16 << 10

// encodeSampleWithoutBase encodes a sample from the middle of src with Pack.
func (e *Encoder) encodeSampleWithoutBase(t DType, src []byte) ([]byte, error) {
	at := max(len(src)-deltaSampleBytes, 0) / 2 &^ 7
	sample, _, err := e.Encode(e.sampleEncoding[:0], Pack, t, src[at:min(at+deltaSampleBytes, len(src))])
	return sample, err
}

// appendBlocks encodes src block by block and appends any trailing partial element unchanged.
func (e *Encoder) appendBlocks(dst []byte, c Codec, t DType, base, src []byte) []byte {
	size := blockSize(t.Width())
	mayBeSparse := base != nil && isSparseUpdate(t, base, src)
	for len(src) >= t.Width() {
		n := min(size, len(src)-len(src)%t.Width())
		var b []byte
		if base != nil {
			b, base = base[:n], base[n:]
		}
		isSparse := false
		if mayBeSparse {
			dst, isSparse = e.sparse.appendBlock(dst, t.Width(), b, src[:n])
		}
		if !isSparse {
			dst = e.appendBlock(dst, c, t, b, src[:n])
		}
		src = src[n:]
	}
	return append(dst, src...)
}

// appendZstd appends src as one zstd frame.
func (e *Encoder) appendZstd(dst, src []byte) ([]byte, error) {
	if e.zstd == nil {
		enc, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
			zstd.WithWindowSize(MaxChunkBytes), zstd.WithEncoderCRC(false), zstd.WithSingleSegment(true))
		if err != nil {
			return nil, fmt.Errorf("start zstd: %w", err)
		}
		e.zstd = enc
	}
	return e.zstd.EncodeAll(src, dst), nil
}
