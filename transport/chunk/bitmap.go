package chunk

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

// bitmap has one bit per chunk.
type bitmap []uint64

func newBitmap(n int) bitmap { return make(bitmap, (n+63)/64) }

func fullBitmap(n int) bitmap { return decodeBitmap(bytes.Repeat([]byte{0xff}, 8*((n+63)/64)), n) }

func (b bitmap) has(i int) bool { return b[i/64]>>(i%64)&1 == 1 }
func (b bitmap) set(i int)      { b[i/64] |= 1 << (i % 64) }
func (b bitmap) clear(i int)    { b[i/64] &^= 1 << (i % 64) }

func (b bitmap) count() (n int) {
	for _, w := range b {
		n += bits.OnesCount64(w)
	}
	return n
}

// unsetRanges returns the ranges of unset bits among the first n bits.
func (b bitmap) unsetRanges(n int) (out []Range) {
	for i := 0; i < n; {
		if w := b[i/64] >> (i % 64); w&1 == 1 {
			i += min(bits.TrailingZeros64(^w), 64-i%64)
			continue
		}
		from := i
		for i < n && !b.has(i) {
			if i%64 == 0 && b[i/64] == 0 {
				i += 64
				continue
			}
			i++
		}
		out = append(out, Range{from, min(i, n)})
	}
	return out
}

func (b bitmap) encode() []byte {
	out, _ := binary.Append(nil, binary.LittleEndian, []uint64(b)) // only an unsupported type can fail
	return out
}

// decodeBitmap decodes a bitmap of n bits. If data has the wrong length, no bit is set.
func decodeBitmap(data []byte, n int) bitmap {
	b := newBitmap(n)
	if len(data) != 8*len(b) {
		return b
	}
	_, _ = binary.Decode(data, binary.LittleEndian, []uint64(b)) // the length is right
	if n%64 != 0 {
		b[len(b)-1] &= 1<<(n%64) - 1
	}
	return b
}
