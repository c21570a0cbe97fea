package codec

import (
	"bytes"
	"testing"
)

// maxFuzzChunkBytes limits the size of a fuzzed chunk. Other tests cover chunks that span several
// blocks.
const maxFuzzChunkBytes = 8 << 10

// FuzzRoundTrip repeats its input to make it compressible, encodes it, and checks that decoding
// restores it.
func FuzzRoundTrip(f *testing.F) {
	for t := range byte(numDTypes) {
		for c := range byte(numCodecs) {
			f.Add(c, t, uint16(c)*3, syntheticWeights(DType(t), 700, 3), []byte{1})
		}
	}
	f.Add(byte(Pack), byte(BF16), uint16(999), []byte{0, 0, 1}, []byte{})
	var (
		enc Encoder
		dec Decoder
	)
	f.Fuzz(func(t *testing.T, c, dtype byte, repeat uint16, sample, change []byte) {
		codec, typ := Codec(c%numCodecs), DType(dtype%numDTypes)
		chunk := bytes.Repeat(sample, min(int(repeat)+1, maxFuzzChunkBytes/(len(sample)+1)+1))
		base := bytes.Clone(chunk)
		for i, b := range change {
			if len(base) > 0 {
				base[i*257%len(base)] += b
			}
		}
		out, used, err := encodeWithOptionalBase(&enc, nil, codec, typ, base, chunk)
		if err != nil {
			t.Fatal(err)
		}
		if len(out) > len(chunk) {
			t.Fatalf("codec %v encoded %d bytes as %d, want no growth", used, len(chunk), len(out))
		}
		got := make([]byte, len(chunk))
		if err := decodeWithOptionalBase(&dec, got, used, typ, base, out); err != nil {
			t.Fatalf("codec %v, type %v: decoding failed: %v", used, typ, err)
		}
		if !bytes.Equal(got, chunk) {
			t.Fatalf("codec %v, type %v: decoding produced different data, want the original chunk", used, typ)
		}
	})
}

// FuzzDecode feeds arbitrary input to the decoders. A decoder may return an error or any output
// that fits the destination, but must not write outside the destination.
func FuzzDecode(f *testing.F) {
	var (
		enc Encoder
		dec Decoder
	)
	for t := range byte(numDTypes) {
		for c := range byte(numCodecs) {
			chunk := syntheticWeights(DType(t), 5000, 3)
			out, used, err := encodeWithOptionalBase(&enc, nil, Codec(c), DType(t), perturbedCopy(chunk, DType(t)), chunk)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(byte(used), t, uint32(len(chunk)), out)
		}
	}
	base := make([]byte, maxFuzzChunkBytes)
	space := make([]byte, maxFuzzChunkBytes+64)
	f.Fuzz(func(t *testing.T, c, dtype byte, size uint32, src []byte) {
		n := int(size % maxFuzzChunkBytes)
		fillBytes(space[n:], guardByte)
		err := decodeWithOptionalBase(&dec, space[:n:n], Codec(c%numCodecs), DType(dtype%numDTypes), base[:n], src)
		if err == nil && Codec(c%numCodecs) == Plain && !bytes.Equal(space[:n], src) {
			t.Fatal("decoding with the Plain codec changed the data, want the input unchanged")
		}
		for i, b := range space[n:] {
			if b != guardByte {
				t.Fatalf("the decoder wrote %d bytes past the destination's end, want no write outside it", i)
			}
		}
	})
}

const guardByte = 0xa5
