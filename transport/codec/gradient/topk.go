package gradient

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"
)

// TopK sends about one in topKDivisor values. The threshold is estimated from a sample, so the
// actual count varies and is capped at topKOversampling times the target. Values that are not sent
// stay in the residual.
//
// The encoding has three parts: the number of values (4 bytes), the index gap before each value,
// and the values in the Int8 encoding. A gap is one byte, where 255 means to add 255 and read
// another byte. A vector with an infinity or NaN is encoded as only topKNonFiniteMarker and decodes
// to all NaN, so that the broken gradient is noticed.
const (
	topKNonFiniteMarker = math.MaxUint32
	topKDivisor         = 100
	topKOversampling    = 2
	maxThresholdSamples = 4096
	gapContinuation     = 255
	selectionBatchSize  = 1 << 16 // values scanned per batch
)

func maxTopKCount(n int) int { return min(n, topKOversampling*n/topKDivisor+1) }

func maxTopKEncodedSize(n int) int {
	k := maxTopKCount(n)
	return 4 + k + n/gapContinuation + int8EncodedSize(k)
}

// estimateTopKThreshold returns the bits of the magnitude that about one in topKDivisor values
// exceeds, estimated from an evenly spaced sample. Only values above the threshold are sent, so
// zeros are never sent.
func estimateTopKThreshold(v []float32) uint32 {
	step := max(1, len(v)/maxThresholdSamples) | 1 // odd, because the row length of a matrix is often a power of two
	sample := make([]uint32, 0, len(v)/step+1)
	for i := 0; i < len(v); i += step {
		sample = append(sample, math.Float32bits(v[i])&^(1<<31))
	}
	slices.Sort(sample)
	if len(sample) < topKDivisor {
		return 0
	}
	return sample[len(sample)-1-len(sample)/topKDivisor]
}

func appendTopK(dst []byte, values, residual []float32) []byte {
	v := residual
	if v == nil {
		v = slices.Clone(values)
	} else {
		Add(v, values)
	}
	if maxAbsBits(v) >= infinityBits {
		clear(v)
		return binary.LittleEndian.AppendUint32(dst, topKNonFiniteMarker)
	}
	limit := maxTopKCount(len(v))
	above := estimateTopKThreshold(v)
	chosen := make([]float32, 0, limit)
	indices := make([]int, 0, limit)
	var mask [selectionBatchSize / 8]byte
	for from := 0; from < len(v); from += selectionBatchSize {
		part := v[from:min(from+selectionBatchSize, len(v))]
		maskAboveThreshold(mask[:(len(part)+7)/8], part, above)
		for i, m := range mask[:(len(part)+7)/8] {
			for ; m != 0 && len(chosen) < limit; m &= m - 1 {
				at := from + 8*i + bits.TrailingZeros8(m)
				chosen, indices = append(chosen, v[at]), append(indices, at)
			}
		}
	}
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(chosen)))
	next := 0
	for _, at := range indices {
		gap := at - next
		for ; gap >= gapContinuation; gap -= gapContinuation {
			dst = append(dst, gapContinuation)
		}
		dst = append(dst, byte(gap))
		next = at + 1
	}
	rest := make([]float32, len(chosen))
	dst = appendInt8(dst, chosen, rest)
	for i, at := range indices {
		v[at] = rest[i]
	}
	return dst
}

// addTopK decodes code and adds each value to the corresponding element of dst.
func addTopK(dst []float32, code []byte) error {
	if len(code) < 4 {
		return errors.New("topk: the value count is missing")
	}
	count, code := binary.LittleEndian.Uint32(code), code[4:]
	if count == topKNonFiniteMarker && len(code) == 0 {
		for i := range dst {
			dst[i] = float32(math.NaN())
		}
		return nil
	}
	if int64(count) > int64(maxTopKCount(len(dst))) {
		return fmt.Errorf("topk: the data has %d of %d values; the limit is %d", count, len(dst), maxTopKCount(len(dst)))
	}
	tail := int8EncodedSize(int(count))
	if len(code) < tail {
		return fmt.Errorf("topk: %d bytes are too few for %d values", len(code), count)
	}
	gaps, coded := code[:len(code)-tail], code[len(code)-tail:]
	chosen := make([]float32, count)
	decodeInt8(chosen, coded, false)
	at := 0
	for _, x := range chosen {
		for len(gaps) > 0 && gaps[0] == gapContinuation {
			at += gapContinuation
			gaps = gaps[1:]
		}
		if len(gaps) == 0 {
			return errors.New("topk: fewer indices than values")
		}
		at += int(gaps[0])
		gaps = gaps[1:]
		if at >= len(dst) {
			return fmt.Errorf("topk: index %d is out of range for %d values", at, len(dst))
		}
		dst[at] += x
		at++
	}
	if len(gaps) != 0 {
		return errors.New("topk: more indices than values")
	}
	return nil
}
