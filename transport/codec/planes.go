package codec

import (
	"bytes"
	"crypto/subtle"
	"fmt"
	"math/bits"
	"slices"
)

// A chunk of numbers is encoded in blocks that are small enough for their byte planes to stay in
// the CPU cache. A block starts with one kind byte per plane, most significant plane first. The
// planeNoisy planes follow, then all other planes, each group in the same order.
const (
	planeNoisy  = 0 // uncompressed; found to be random before the split, so written in place
	planeRaw    = 1 // uncompressed
	planeConst  = 2 // a single byte that all elements equal
	planeDigits = 3 // digit-coded; see digitPlan
	planeHuff   = 4 // a 3-byte length, a huff0 table and four huff0 streams
	// planeClasses is a delta plane: a reference exponent, then a kind byte and the encoded
	// elements for each class.
	planeClasses = 5

	maxPlanes     = 4
	blockBytes    = 256 << 10
	maxBlockElems = blockBytes / 2
	// A plane is compressed only if compression saves at least 1/minPlaneSavingsDivisor of its
	// size.
	minPlaneSavingsDivisor = 32
	// minHuffmanBits is the estimated size per element, in bits, below which digit coding beats
	// Huffman coding. A Huffman code needs at least one bit for even the most likely element.
	minHuffmanBits = 2
)

// bytePlanes holds the byte planes of a block, most significant first. Planes that need coding use
// separate padded buffers. The other planes point directly into the encoded chunk.
type bytePlanes struct {
	data    [maxPlanes][]byte
	buffers [maxPlanes][]byte
}

// useOwnBuffer points plane i at a separate buffer of n elements.
func (p *bytePlanes) useOwnBuffer(i, n int) {
	if p.buffers[i] == nil {
		p.buffers[i] = make([]byte, maxBlockElems+bufferSlack)
	}
	p.data[i] = p.buffers[i][:n]
}

// blockSize returns the size in bytes of a full block of elements of the given width.
func blockSize(width int) int { return min(blockBytes, maxBlockElems*width) }

// appendBlock encodes one block and appends the result to dst. If base is not nil, the block is
// encoded as a delta.
func (e *Encoder) appendBlock(dst []byte, c Codec, t DType, base, src []byte) []byte {
	width := t.Width()
	n := len(src) / width
	dst = slices.Grow(dst, len(src)+width) // noisy planes point into dst, so dst must not move before the split
	dst, kinds := append(dst, make([]byte, maxPlanes)[:width]...), len(dst)
	for i := range width {
		dst[kinds+i] = planeRaw // placeholder until the plane is encoded
		if base == nil && i > 0 && isPlaneRandom(src, width, i) {
			dst[kinds+i] = planeNoisy
			dst, e.planes.data[i] = extendSlice(dst, n)
		} else {
			e.planes.useOwnBuffer(i, n)
		}
	}
	e.planes.split(t, base, src)
	e.classes.reset()
	for i := range width {
		kind := dst[kinds+i]
		switch {
		case base != nil:
			dst, kind = e.appendClassifiedPlane(dst, e.planes.data[i], t, base)
		case kind != planeNoisy:
			dst, kind = e.appendPlane(dst, e.planes.data[i], c, knownRandomLowBits(t, i))
		}
		dst[kinds+i] = kind // index again, because append may have moved dst
	}
	return dst
}

// split splits a block into its planes. If base is not nil, the planes hold the difference from
// base.
func (p *bytePlanes) split(t DType, base, src []byte) {
	at := &p.data
	switch width := t.Width(); {
	case width == 1 && base == nil && t != Bytes:
		rotateSignBit(at[0], src)
	case width == 1 && base == nil:
		copy(at[0], src)
	case width == 1:
		xorBytes(at[0], src, base)
	case width == 2 && base == nil:
		splitPlanes16(at[0], at[1], src)
	case width == 2:
		encodeDelta16(at[0], at[1], src, base)
	case base == nil:
		splitPlanes32(at[0], at[1], at[2], at[3], src)
	default:
		encodeDelta32(at[0], at[1], at[2], at[3], src, base)
	}
}

// join is the inverse of split. dst may be the same slice as base.
func (p *bytePlanes) join(t DType, dst, base []byte) {
	at := &p.data
	switch width := t.Width(); {
	case width == 1 && base == nil && t != Bytes:
		unrotateSignBit(dst, at[0])
	case width == 1 && base == nil:
		copy(dst, at[0])
	case width == 1:
		xorBytes(dst, at[0], base)
	case width == 2 && base == nil:
		joinPlanes16(dst, at[0], at[1])
	case width == 2:
		decodeDelta16(dst, at[0], at[1], base)
	case base == nil:
		joinPlanes32(dst, at[0], at[1], at[2], at[3])
	default:
		decodeDelta32(dst, at[0], at[1], at[2], at[3], base)
	}
}

func xorBytes(dst, a, b []byte) { subtle.XORBytes(dst, a, b) }

// knownRandomLowBits returns the number of low bits of plane i that are known to be random, or -1
// if the number must be found by sampling.
func knownRandomLowBits(t DType, i int) int {
	switch {
	case i > 0 || t == Bytes:
		return -1
	case t == FP16, t == E5M2:
		return 3 // mantissa bits, plus the sign for E5M2, below the exponent
	case t == E4M3:
		return 4
	}
	return 0
}

// isPlaneRandom samples plane i directly from the unsplit block and reports whether the plane looks
// random. Among 256 uniformly random bytes, 162 values are distinct on average, and nearly always
// more than 150.
func isPlaneRandom(src []byte, width, i int) bool {
	const samples, distinctMin = 256, 140
	n := len(src) / width
	if n < samples {
		return true
	}
	var seen [4]uint64
	for j := range samples {
		b := src[jitteredSampleIndex(j, n/samples)*width+width-1-i]
		seen[b>>6] |= 1 << (b & 63)
	}
	distinct := 0
	for _, s := range seen {
		distinct += bits.OnesCount64(s)
	}
	return distinct >= distinctMin
}

// appendPlane appends plane in the shortest encoding that codec c allows, and returns the plane's
// kind. low is the result of knownRandomLowBits.
func (e *Encoder) appendPlane(dst, plane []byte, c Codec, low int) ([]byte, byte) {
	if len(plane) < 8 {
		return append(dst, plane...), planeRaw
	}
	e.sample.collect(plane)
	if e.sample.counts[plane[0]] == e.sample.size && bytes.Equal(plane[1:], plane[:len(plane)-1]) {
		return append(dst, plane[0]), planeConst
	}
	var p digitPlan
	if low >= 0 {
		p = e.sample.planForLowBits(uint(low))
	} else {
		p = e.sample.bestPlan()
	}
	if c == Huff && p.estimatedBits > minHuffmanBits*e.sample.size {
		if out, ok := e.digits.huff.tryAppendCompressed(dst, plane); ok {
			return out, planeHuff
		}
	}
	if p.estimatedBits > 8*(minPlaneSavingsDivisor-1)*e.sample.size/minPlaneSavingsDivisor {
		return append(dst, plane...), planeRaw
	}
	out := e.digits.appendPlane(dst, plane, &p)
	if len(out)-len(dst) >= len(plane) { // the sample was not representative
		return append(dst, plane...), planeRaw
	}
	return out, planeDigits
}

// decodeBlock decodes one block into dst and returns the rest of src.
func (d *Decoder) decodeBlock(dst []byte, t DType, base, src []byte) ([]byte, error) {
	width := t.Width()
	n := len(dst) / width
	if base != nil && len(src) > 0 && src[0] == blockSparse {
		return decodeSparseBlock(dst, width, base, src)
	}
	if len(src) < width {
		return nil, fmt.Errorf("truncated block header: %w", ErrCorrupt)
	}
	kinds, src := src[:width], src[width:]
	var err error
	d.classes.reset()
	for _, noisy := range [...]bool{true, false} {
		for i, kind := range kinds {
			if (kind == planeNoisy) != noisy {
				continue
			}
			switch {
			case (kind == planeNoisy || kind == planeRaw) && len(src) >= n: // use the plane in place, without a copy
				d.planes.data[i], src = src[:n], src[n:]
				continue
			case kind == planeClasses:
				d.planes.useOwnBuffer(i, n)
				src, err = d.decodeClassifiedPlane(d.planes.data[i], t, base, src)
			default:
				d.planes.useOwnBuffer(i, n)
				src, err = d.decodePlane(d.planes.data[i], kind, src)
			}
			if err != nil {
				return nil, fmt.Errorf("plane %d: %w", i, err)
			}
		}
	}
	d.planes.join(t, dst, base)
	return src, nil
}

// decodePlane decodes a plane of the given kind and returns the rest of src. plane must have spare
// capacity for padding and bufferSlack.
func (d *Decoder) decodePlane(plane []byte, kind byte, src []byte) ([]byte, error) {
	switch {
	case kind == planeRaw && len(src) >= len(plane):
		return src[copy(plane, src):], nil
	case kind == planeConst && len(src) >= 1:
		fillBytes(plane, src[0])
		return src[1:], nil
	case kind == planeDigits:
		return d.digits.decodePlane(plane, src)
	case kind == planeHuff:
		return d.digits.huff.decodeBlock(plane, src)
	}
	return nil, fmt.Errorf("invalid plane of type %d with %d bytes remaining: %w", kind, len(src), ErrCorrupt)
}

func fillBytes(p []byte, b byte) {
	if len(p) == 0 {
		return
	}
	p[0] = b
	for done := 1; done < len(p); done *= 2 {
		copy(p[done:], p[:done])
	}
}
