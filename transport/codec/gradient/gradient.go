// Package gradient implements the arithmetic for collectives: sums of float32 vectors and the wire
// encodings of gradients (see Codec). The package does no I/O; transport/collective handles
// communication.
//
// Lossy codecs use error feedback. The caller keeps a residual vector with the error of earlier
// encodings. Encode adds the residual to the new values and stores the new error in the residual,
// so no part of a gradient is lost permanently.
//
// The loops use assembly on amd64 with AVX2 and portable Go elsewhere, with identical results.
package gradient

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unsafe"
)

// Codec is a wire encoding for float32 values.
type Codec uint8

// The codec numbers are part of the wire format.
const (
	Exact     Codec = 0 // float32, unchanged
	BF16      Codec = 1 // rounded to bfloat16; 2 bytes per value
	Int8      Codec = 2 // 1 byte per value, plus a scale per 256 values
	TopK      Codec = 3 // the largest 1% of values by magnitude, with their indices
	lastCodec       = TopK
)

var codecNames = [...]string{"none", "bf16", "int8", "topk"}

// String returns the codec's name, as accepted by Parse.
func (c Codec) String() string {
	if c > lastCodec {
		return fmt.Sprintf("codec %d", uint8(c))
	}
	return codecNames[c]
}

// Valid reports whether c is a known codec.
func (c Codec) Valid() bool { return c <= lastCodec }

// Parse returns the codec with the given name.
func Parse(name string) (Codec, error) {
	if i := slices.Index(codecNames[:], name); i >= 0 {
		return Codec(i), nil
	}
	return Exact, fmt.Errorf("unknown gradient codec %.40q: must be none, bf16, int8 or topk", name)
}

// EncodedMax returns the maximum encoded size of n values, in bytes.
func (c Codec) EncodedMax(n int) int {
	switch c {
	case Exact:
		return 4 * n
	case BF16:
		return 2 * n
	case Int8:
		return int8EncodedSize(n)
	default:
		return maxTopKEncodedSize(n)
	}
}

// Encode appends the encoded values to dst and does not modify values. A lossy codec encodes values
// plus residual and stores the encoding error in residual. If residual is nil, the error is
// discarded. Otherwise residual must have the same length as values.
func (c Codec) Encode(dst []byte, values, residual []float32) []byte {
	if residual != nil && len(residual) != len(values) {
		panic(fmt.Sprintf("gradient: the residual has %d elements, but there are %d values", len(residual), len(values)))
	}
	switch c {
	case Exact:
		return append(dst, Bytes(values)...)
	case BF16:
		return appendBF16(dst, values)
	case Int8:
		return appendInt8(dst, values, residual)
	case TopK:
		return appendTopK(dst, values, residual)
	}
	panic("gradient: cannot encode with unknown " + c.String())
}

// Decode decodes code, which must hold exactly len(dst) values, into dst. After an error, the
// contents of dst are undefined.
func (c Codec) Decode(dst []float32, code []byte) error { return c.decode(dst, code, false) }

// Accumulate decodes code and adds the values to dst.
func (c Codec) Accumulate(dst []float32, code []byte) error { return c.decode(dst, code, true) }

func (c Codec) decode(dst []float32, code []byte, add bool) error {
	switch c {
	case Exact, BF16, Int8:
		if want := c.EncodedMax(len(dst)); len(code) != want {
			return fmt.Errorf("got %d bytes of %s data for %d values, expected %d bytes", len(code), c, len(dst), want)
		}
	}
	switch c {
	case Exact:
		decodeExact(dst, code, add)
	case BF16:
		decodeBF16(dst, code, add)
	case Int8:
		decodeInt8(dst, code, add)
	case TopK:
		if !add {
			clear(dst)
		}
		return addTopK(dst, code)
	default:
		return fmt.Errorf("cannot decode with unknown %s", c)
	}
	return nil
}

// bigEndian is true if the host's byte order differs from the little-endian wire format.
var bigEndian = binary.NativeEndian.Uint16([]byte{0, 1}) == 1

// Bytes returns v as little-endian bytes, which the caller must not modify. The result aliases v on
// little-endian hosts and is a copy on other hosts.
func Bytes(v []float32) []byte {
	if len(v) == 0 {
		return nil
	}
	b := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(v))), 4*len(v))
	if bigEndian {
		b = slices.Clone(b)
		for i := 0; i < len(b); i += 4 {
			slices.Reverse(b[i : i+4])
		}
	}
	return b
}

func decodeExact(dst []float32, code []byte, add bool) {
	if len(dst) == 0 {
		return
	}
	if !add && !bigEndian {
		copy(unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(dst))), 4*len(dst)), code)
		return
	}
	if !bigEndian && uintptr(unsafe.Pointer(unsafe.SliceData(code)))%4 == 0 {
		Add(dst, unsafe.Slice((*float32)(unsafe.Pointer(unsafe.SliceData(code))), len(dst)))
		return
	}
	for i := range dst {
		x := readFloat32(code[4*i:])
		if add {
			x += dst[i]
		}
		dst[i] = x
	}
}
