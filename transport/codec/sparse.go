package codec

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
)

// A sparse block of a delta lists only the changed elements, so the decoder touches no other element:
//
//	1 byte   blockSparse, in place of the first plane's kind
//	1 byte   order of the code for gaps
//	1 byte   order of the code for differences
//	uvarint  number of changes
//	bits     a gap and a difference for each change, padded to a byte
//
// A gap counts the unchanged elements before a change. A difference is the zigzag-encoded difference of
// the elements as integers, minus one. Both use exponential Golomb codes, least significant bit first.
const (
	blockSparse       = 6
	sparseHeaderBytes = 3
	// A block is sparse if at most 1/sparseDivisor of its elements have changed.
	sparseDivisor = 16
	maxCodeOrder  = 32
	// maxChangeBytes bounds the two codes of a change.
	maxChangeBytes = 17
)

// sparseChange describes one changed element.
type sparseChange struct{ gap, difference uint32 }

// sparseEncoder holds the buffers for sparse blocks.
type sparseEncoder struct {
	words   []uint32 // offsets of the changed 8-byte words
	changes []sparseChange
}

// appendBlock appends src as a sparse block. ok is false if too many elements have changed, or if the
// block does not consist of whole words.
func (e *sparseEncoder) appendBlock(dst []byte, width int, base, src []byte) (out []byte, ok bool) {
	if len(src)%8 != 0 {
		return dst, false
	}
	limit := len(src) / width / sparseDivisor
	e.findChangedWords(base, src)
	if len(e.words) > limit {
		return dst, false
	}
	e.listChanges(width, base, src)
	if len(e.changes) > limit {
		return dst, false
	}
	var gapBits, differenceBits int
	for _, c := range e.changes {
		gapBits += bits.Len32(c.gap)
		differenceBits += bits.Len32(c.difference)
	}
	n := max(len(e.changes), 1)
	gapOrder := uint((gapBits + n/4) / n)
	differenceOrder := uint((differenceBits + n/4) / n)
	dst = append(dst, blockSparse, byte(gapOrder), byte(differenceOrder))
	dst = binary.AppendUvarint(dst, uint64(len(e.changes)))
	dst = slices.Grow(dst, maxChangeBytes*len(e.changes)+8)
	w := bitWriter{buf: dst[:cap(dst)], length: len(dst)}
	for _, c := range e.changes {
		w.writeCode(c.gap, gapOrder)
		w.writeCode(c.difference, differenceOrder)
	}
	return w.buf[:w.length+int(w.pendingBits+7)/8], true
}

// findChangedWords has no branch that depends on the data, because the changes are unpredictable.
func (e *sparseEncoder) findChangedWords(base, src []byte) {
	words := slices.Grow(e.words[:0], len(src)/8)[:len(src)/8]
	n := 0
	compare := func(at int, a, b []byte) {
		words[n] = uint32(at)
		_, differs := bits.Sub64(0, le.Uint64(a)^le.Uint64(b), 0)
		n += int(differs)
	}
	at := 0
	for ; at+32 <= len(src); at += 32 {
		a := (*[32]byte)(base[at:])
		b := (*[32]byte)(src[at:])
		compare(at, a[:], b[:])
		compare(at+8, a[8:], b[8:])
		compare(at+16, a[16:], b[16:])
		compare(at+24, a[24:], b[24:])
	}
	for ; at < len(src); at += 8 {
		compare(at, base[at:], src[at:])
	}
	e.words = words[:n]
}

func (e *sparseEncoder) listChanges(width int, base, src []byte) {
	elementBits := uint(8 * width)
	mask := uint64(1)<<elementBits - 1
	log2Width := uint(bits.TrailingZeros(uint(width)))
	changes := e.changes[:0]
	var next uint32 // index of the element after the previous change
	for _, at := range e.words {
		before := le.Uint64(base[at:])
		after := le.Uint64(src[at:])
		for changed := before ^ after; changed != 0; {
			shift := uint(bits.TrailingZeros64(changed)) &^ (elementBits - 1)
			changed &^= mask << shift
			index := (at + uint32(shift/8)) >> log2Width
			difference := int64(after>>shift-before>>shift) << (64 - elementBits) >> (64 - elementBits)
			zigzag := uint32(difference<<1 ^ difference>>63)
			changes = append(changes, sparseChange{gap: index - next, difference: zigzag - 1})
			next = index + 1
		}
	}
	e.changes = changes
}

// decodeSparseBlock writes base with the changes in src to dst, and returns the rest of src.
func decodeSparseBlock(dst []byte, width int, base, src []byte) ([]byte, error) {
	if len(src) < sparseHeaderBytes {
		return nil, fmt.Errorf("truncated sparse block: %w", ErrCorrupt)
	}
	gapOrder := uint(src[1])
	differenceOrder := uint(src[2])
	count, countBytes := binary.Uvarint(src[sparseHeaderBytes:])
	if countBytes <= 0 || max(gapOrder, differenceOrder) > maxCodeOrder {
		return nil, fmt.Errorf("invalid header of a sparse block: %w", ErrCorrupt)
	}
	if &dst[0] != &base[0] {
		copy(dst, base)
	}
	r := bitReader{buf: src[sparseHeaderBytes+countBytes:]}
	var at uint64
	for range count {
		at += r.readCode(gapOrder) * uint64(width)
		zigzag := r.readCode(differenceOrder) + 1
		if r.failed || at >= uint64(len(dst)) {
			return nil, fmt.Errorf("invalid change in a sparse block: %w", ErrCorrupt)
		}
		difference := zigzag>>1 ^ -(zigzag & 1)
		switch element := dst[at:]; width {
		case 1:
			element[0] += byte(difference)
		case 2:
			le.PutUint16(element, le.Uint16(element)+uint16(difference))
		default:
			le.PutUint32(element, le.Uint32(element)+uint32(difference))
		}
		at += uint64(width)
	}
	used := int(r.position+7) / 8
	if used > len(r.buf) {
		return nil, fmt.Errorf("truncated sparse block: %w", ErrCorrupt)
	}
	return r.buf[used:], nil
}
