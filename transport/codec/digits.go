package codec

import "fmt"

// A digit-coded plane starts with a header: one byte with the numbers of raw low bits and levels,
// one byte with the base symbol, and the rank table at two ranks per byte. For each level, one byte
// with the width and three bytes with the number of escaped elements follow.
const (
	digitsHeaderBytes = 1 + 1 + 8
	digitsLevelBytes  = 1 + 3
)

// paddedDigitCount rounds n up to a multiple of digitGroupSize.
func paddedDigitCount(n int) int { return (n + digitGroupSize - 1) &^ (digitGroupSize - 1) }

// digitCoder encodes and decodes digit-coded planes. It reuses its buffers between calls.
type digitCoder struct {
	ranks [2][]byte // ranks passed from one level to the next
	rare  []byte    // packed bits that are compressed with huff0
	huff  huffmanCoder
}

func (d *digitCoder) allocateBuffers() {
	if d.rare == nil {
		d.ranks[0], d.ranks[1] = make([]byte, maxBlockElems+bufferSlack), make([]byte, maxBlockElems+bufferSlack)
		d.rare = make([]byte, maxBlockElems/8)
	}
}

// appendPlane digit-codes plane according to p and appends the result to dst. plane must have
// bufferSlack bytes of capacity beyond its padded length.
func (d *digitCoder) appendPlane(dst, plane []byte, p *digitPlan) []byte {
	d.allocateBuffers()
	dst = append(dst, byte(p.rawLowBits)|byte(p.levels)<<4, p.base)
	for i := 0; i < 16; i += 2 {
		dst = append(dst, p.table[i]|p.table[i+1]<<4)
	}
	head := len(dst)
	dst = append(dst, make([]byte, digitsLevelBytes*maxLevels)[:digitsLevelBytes*p.levels]...)

	n := len(plane)
	ranks, to := plane[:cap(plane)], d.ranks[0]
	clear(ranks[n:paddedDigitCount(n)])
	dst = appendBitField(dst, ranks[:paddedDigitCount(n)], noLimit, 0, p.rawLowBits)
	if p.rawLowBits != 0 || p.base != 0 || p.table != identityRankTable {
		symbolsToRanks(to[:n], plane, p.rawLowBits, p.base, &p.table)
		ranks = to
	}
	for i, w := range p.widths[:p.levels] {
		clear(ranks[n:paddedDigitCount(n)])
		n = paddedDigitCount(n)
		switch w {
		case 0:
			mask := d.rare[:n/64]
			n = removeZeroGroups(to, mask, ranks[:n])
			dst = d.huff.appendBlock(dst, mask)
		case huffmanDigitWidth:
			rare := d.rare[:n/8]
			packBits1(rare, ranks[:n], 1, 0)
			dst = d.huff.appendBlock(dst, rare)
			n = compactOverflow(to, ranks[:n], 1)
		default:
			limit := byte(1)<<w - 1
			dst = appendBitField(dst, ranks[:n], limit, 0, uint(w))
			n = compactOverflow(to, ranks[:n], limit)
		}
		ranks = to
		dst[head+4*i], dst[head+4*i+1], dst[head+4*i+2], dst[head+4*i+3] = w, byte(n), byte(n>>8), byte(n>>16)
	}
	return append(dst, ranks[:n]...)
}

// identityRankTable is the rank table that maps each symbol to itself.
var identityRankTable = [16]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}

// extendSlice extends dst by n bytes and returns the extended slice and the added bytes.
func extendSlice(dst []byte, n int) (longer, added []byte) {
	at := len(dst)
	if cap(dst)-at < n {
		dst = append(dst, make([]byte, n)...)
	}
	dst = dst[:at+n]
	return dst, dst[at:]
}

// appendBitField packs a field of width bits, starting at bit shift, from min(v, limit) for each
// element v of src.
func appendBitField(dst, src []byte, limit byte, shift, width uint) []byte {
	var to []byte
	if width&4 != 0 {
		dst, to = extendSlice(dst, len(src)/2)
		packBits4(to, src, limit, shift)
		shift += 4
	}
	if width&2 != 0 {
		dst, to = extendSlice(dst, len(src)/4)
		packBits2(to, src, limit, shift)
		shift += 2
	}
	if width&1 != 0 {
		dst, to = extendSlice(dst, len(src)/8)
		packBits1(to, src, limit, shift)
	}
	return dst
}

// unpackBitField is the inverse of appendBitField. The bits of dst selected by keep are preserved.
// src must be long enough; the rest of src is returned.
func unpackBitField(dst, src []byte, keep byte, shift, width uint) []byte {
	if width&4 != 0 {
		unpackBits4(dst, src, keep, shift)
		src, keep, shift = src[len(dst)/2:], 0xff, shift+4
	}
	if width&2 != 0 {
		unpackBits2(dst, src, keep, shift)
		src, keep, shift = src[len(dst)/4:], 0xff, shift+2
	}
	if width&1 != 0 {
		unpackBits1(dst, src, keep, shift)
		src = src[len(dst)/8:]
	}
	return src
}

// digitLevel is one parsed level of a digit-coded plane.
type digitLevel struct {
	width uint8
	elems int // number of elements, including padding
	next  int // number of elements passed to the next level
	field []byte
}

// decodePlane decodes a digit-coded plane and returns the rest of src. It may write to plane up to
// the padded length.
func (d *digitCoder) decodePlane(plane, src []byte) ([]byte, error) {
	d.allocateBuffers()
	if len(src) < digitsHeaderBytes {
		return nil, fmt.Errorf("digit encoding: truncated header: %w", ErrCorrupt)
	}
	low, count, base := uint(src[0]&15), int(src[0]>>4), src[1]
	inverse, ok := invertRankTable(src[2:digitsHeaderBytes])
	if low > maxRawLowBits || count > maxLevels || !ok || len(src) < digitsHeaderBytes+digitsLevelBytes*count {
		return nil, fmt.Errorf("digit encoding: invalid header: %w", ErrCorrupt)
	}
	var space [maxLevels]digitLevel
	levels, n := space[:count], len(plane)
	lows, rest, ok := parseDigitLevels(levels, src[digitsHeaderBytes:], low, n)
	if !ok {
		return nil, fmt.Errorf("digit encoding: invalid level table: %w", ErrCorrupt)
	}
	full := plane[:paddedDigitCount(n)]
	from, to := d.ranks[0], d.ranks[1]
	if count > 0 {
		n = levels[count-1].next
	} else {
		from = full
	}
	copy(from, rest[:n])
	for i := count - 1; i >= 0; i-- {
		if i == 0 {
			to = full
		}
		took, err := d.decodeLevel(&levels[i], to, from)
		if err != nil {
			return nil, fmt.Errorf("digit encoding: level %d: %w", i, err)
		}
		if took != levels[i].next {
			return nil, fmt.Errorf("digit encoding: level %d passes %d values to the next level, expected %d: %w", i, took, levels[i].next, ErrCorrupt)
		}
		from, to = to, from
	}
	if low != 0 || base != 0 || inverse != identityRankTable {
		ranksToSymbols(full, low, base, &inverse)
	}
	unpackBitField(full, lows, 0xff, 0, low)
	return rest[n:], nil
}

// decodeLevel fills dst with the ranks of level l, given the decoded ranks of the next level, and
// returns the number of bytes consumed from next.
func (d *digitCoder) decodeLevel(l *digitLevel, dst, next []byte) (int, error) {
	dst = dst[:l.elems]
	switch l.width {
	case 0:
		mask := d.rare[:l.elems/64]
		if _, err := d.huff.decodeBlock(mask, l.field); err != nil {
			return 0, err
		}
		return restoreZeroGroups(dst, mask, next), nil
	case huffmanDigitWidth:
		rare := d.rare[:l.elems/8]
		if _, err := d.huff.decodeBlock(rare, l.field); err != nil {
			return 0, err
		}
		unpackBits1(dst, rare, 0, 0)
		return expandOverflow(dst, next, 1), nil
	}
	unpackBitField(dst, l.field, 0, 0, uint(l.width))
	return expandOverflow(dst, next, byte(1)<<l.width-1), nil
}

// parseDigitLevels fills levels for a plane of n elements. It returns the raw low bits and the
// bytes after the last level.
func parseDigitLevels(levels []digitLevel, src []byte, low uint, n int) (lows, rest []byte, ok bool) {
	heads, src := src[:digitsLevelBytes*len(levels)], src[digitsLevelBytes*len(levels):]
	size := paddedDigitCount(n) * int(low) / 8
	if len(src) < size {
		return nil, nil, false
	}
	lows, src = src[:size], src[size:]
	for i := range levels {
		h := heads[digitsLevelBytes*i:]
		l := digitLevel{width: h[0], elems: paddedDigitCount(n), next: int(h[1]) | int(h[2])<<8 | int(h[3])<<16}
		size := l.elems * int(l.width) / 8
		switch {
		case l.width > huffmanDigitWidth || l.next > l.elems:
			return nil, nil, false
		case l.width == huffmanDigitWidth:
			size = huffmanBlockSize(src, l.elems/8)
		case l.width == 0:
			size = huffmanBlockSize(src, l.elems/64)
		}
		if len(src) < size {
			return nil, nil, false
		}
		l.field, src = src[:size], src[size:]
		levels[i], n = l, l.next
	}
	return lows, src, len(src) >= n
}

// invertRankTable unpacks and inverts a rank table. ok is false if the table is not a permutation.
func invertRankTable(packed []byte) (inverse [16]byte, ok bool) {
	seen := uint32(0)
	for i := range byte(16) {
		rank := packed[i/2] >> (i % 2 * 4) & 15
		inverse[rank] = i
		seen |= 1 << rank
	}
	return inverse, seen == 0xffff
}
