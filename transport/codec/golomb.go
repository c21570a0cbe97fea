package codec

import "math/bits"

// This file implements exponential Golomb codes. The code of order k for v describes x = v + 2^k. If x has
// n bits below its highest bit, the code consists of n-k zeros, a one, and those n bits.

// bitWriter writes to a buffer that has 8 spare bytes.
type bitWriter struct {
	buf         []byte
	length      int // complete bytes
	pending     uint64
	pendingBits uint
}

func (w *bitWriter) writeCode(v uint32, order uint) {
	x := uint64(v) + 1<<(order&63)
	n := uint(bits.Len64(x) - 1)
	zeros := n - order
	rest := (x&^(1<<(n&63)))<<1 | 1
	if zeros+n < maxWordBits {
		w.write(rest<<(zeros&63), zeros+n+1)
		return
	}
	w.write(0, zeros)
	w.write(rest, n+1)
}

// maxWordBits is the number of bits that fit into a word at any bit offset.
const maxWordBits = 56

func (w *bitWriter) write(value uint64, n uint) {
	pending := w.pending | value<<(w.pendingBits&63)
	total := w.pendingBits + n
	le.PutUint64(w.buf[w.length:], pending)
	w.length += int(total / 8)
	w.pending = pending >> (total & 56)
	w.pendingBits = total % 8
}

// bitReader reads zeros after the end of its buffer.
type bitReader struct {
	buf      []byte
	position uint // in bits
	failed   bool // a code was too long
}

func (r *bitReader) readCode(order uint) uint64 {
	word := r.peek()
	zeros := uint(bits.TrailingZeros64(word))
	n := zeros + order
	if n > maxCodeOrder {
		r.failed = true
		return 0
	}
	r.position += zeros + 1
	word >>= (zeros + 1) & 63
	if zeros+n >= maxWordBits {
		word = r.peek()
	}
	r.position += n
	highest := uint64(1) << n
	return (highest | word&(highest-1)) - 1<<(order&63)
}

func (r *bitReader) peek() uint64 {
	rest := r.buf[min(r.position/8, uint(len(r.buf))):]
	if len(rest) < 8 {
		var padded [8]byte
		copy(padded[:], rest)
		rest = padded[:]
	}
	return le.Uint64(rest) >> (r.position % 8)
}
