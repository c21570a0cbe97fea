package codec

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"testing"
)

// checkRoundTrip encodes and decodes a chunk, checks the codec's guarantees, and returns the
// encoded length.
func checkRoundTrip(t testing.TB, c Codec, dtype DType, base, chunk []byte) (encodedLen int) {
	t.Helper()
	var (
		enc Encoder
		dec Decoder
	)
	kept := bytes.Clone(chunk)
	out, used, err := encodeWithOptionalBase(&enc, []byte("head"), c, dtype, base, chunk)
	if err != nil {
		t.Fatal(err)
	}
	if string(out[:4]) != "head" || len(out)-4 > len(chunk) || !bytes.Equal(chunk, kept) {
		t.Fatalf("codec %v, type %v: encoding %d bytes produced %d, want no growth and the input and destination prefix unchanged", c, dtype, len(chunk), len(out)-4)
	}
	for _, capacity := range []int{0, len(out) / 2, 2 * MaxChunkBytes} { // A dst that is too small is reallocated.
		if again, _, _ := encodeWithOptionalBase(&enc, make([]byte, 0, capacity), c, dtype, base, chunk); !bytes.Equal(again, out[4:]) {
			t.Fatalf("codec %v, type %v: encoding into a buffer of capacity %d produced different bytes, want identical output", c, dtype, capacity)
		}
	}
	got := make([]byte, len(chunk))
	if err := decodeWithOptionalBase(&dec, got, used, dtype, base, out[4:]); err != nil {
		t.Fatalf("codec %v, type %v: decoding %d bytes failed: %v", used, dtype, len(chunk), err)
	}
	if !bytes.Equal(got, chunk) {
		t.Fatalf("codec %v, type %v: decoding %d bytes produced different data, want the original chunk", used, dtype, len(chunk))
	}
	if used == Delta {
		inPlace := bytes.Clone(base)
		if err := dec.DecodeDelta(inPlace, dtype, inPlace, out[4:]); err != nil || !bytes.Equal(inPlace, chunk) {
			t.Fatalf("type %v: DecodeDelta() of %d bytes in place returned error %v or different data, want the original chunk", dtype, len(chunk), err)
		}
	}
	return len(out) - 4
}

// specialBitPatterns lists bit patterns that floating-point arithmetic would alter. A lossless
// codec must preserve them.
var specialBitPatterns = []struct {
	name string
	bits func(i int) uint32
}{
	{"zeros", func(int) uint32 { return 0 }},
	{"negative zeros", func(int) uint32 { return 0x80008000 }},
	{"infinities", func(i int) uint32 { return 0x7f80_7f80 | uint32(i&1)<<31 }},
	{"NaNs with payloads", func(i int) uint32 { return 0x7f80_0001 | uint32(i)*2654435761&0x807f_ffff }},
	{"denormals", func(i int) uint32 { return uint32(i) * 2654435761 & 0x807f_807f }},
	{"noise", func(i int) uint32 { return uint32(i+1) * 2654435761 * uint32(i|1) }},
	{"rare outliers", func(i int) uint32 {
		if i%997 == 0 {
			return 0xffff_ffff
		}
		return 0x3c00_3c00
	}},
}

func TestEveryCodecRoundTripsEveryDType(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for c := range Codec(numCodecs) {
		for dtype := range DType(numDTypes) {
			for _, size := range []int{0, 1, 2, 3, 5, 33, 100, 4096, 70001, blockBytes + 2, MaxChunkBytes} {
				base := syntheticWeights(dtype, size, 7)
				for i := 0; i < size; i += 100 {
					base[i]++
				}
				checkRoundTrip(t, c, dtype, base, syntheticWeights(dtype, size, 7))
			}
			for _, p := range specialBitPatterns {
				chunk := make([]byte, 20004)
				for i := 0; i < len(chunk); i += 4 {
					le.PutUint32(chunk[i:], p.bits(i/4))
				}
				checkRoundTrip(t, c, dtype, syntheticWeights(dtype, len(chunk), 1), chunk)
				checkRoundTrip(t, c, dtype, chunk, syntheticWeights(dtype, len(chunk), 1))
			}
		}
	}
}

// TestCodecsMeetCompressionRatioTargets checks each codec's compression ratio on synthetic weights
// of each data type.
func TestCodecsMeetCompressionRatioTargets(t *testing.T) {
	want := map[DType]map[Codec]float64{
		Bytes: {Zstd: 0.08},
		BF16:  {Plain: 1, Zstd: 1, Huff: 0.662, Pack: 0.664},
		FP16:  {Huff: 0.842, Pack: 0.851},
		FP32:  {Huff: 0.831, Pack: 0.832},
		E4M3:  {Huff: 0.83, Pack: 0.835},
		E5M2:  {Huff: 0.71, Pack: 0.715},
	}
	for dtype := range DType(numDTypes) {
		chunk := syntheticWeights(dtype, MaxChunkBytes, 7)
		for c, best := range want[dtype] {
			if size := float64(checkRoundTrip(t, c, dtype, nil, chunk)) / MaxChunkBytes; size > best {
				t.Errorf("codec %v compresses %v to %.4f of its size, want at most %.3f", c, dtype, size, best)
			}
		}
	}
}

// TestRoundedAndPrunedTensorsCompressBetter encodes tensors that carry less information than their
// data type allows.
func TestRoundedAndPrunedTensorsCompressBetter(t *testing.T) {
	rounded := syntheticWeights(FP32, MaxChunkBytes, 7)
	for i := 0; i < len(rounded); i += 4 {
		rounded[i], rounded[i+1] = 0, 0
	}
	pruned := syntheticWeights(BF16, MaxChunkBytes, 7)
	for i := 0; i < len(pruned); i += 2 {
		if uint32(i)*2654435761>>16%10 != 0 {
			pruned[i], pruned[i+1] = 0, 0
		}
	}
	for _, c := range []struct {
		name  string
		t     DType
		chunk []byte
		most  float64
	}{
		{"fp32 that was bf16", FP32, rounded, 0.332},
		{"nine of ten weights are 0", BF16, pruned, 0.155},
		{"all the same", FP32, bytes.Repeat([]byte{1, 2, 3, 4}, MaxChunkBytes/4), 0.001},
	} {
		if size := float64(checkRoundTrip(t, Pack, c.t, nil, c.chunk)) / MaxChunkBytes; size > c.most {
			t.Errorf("%s: Pack compresses the chunk to %.4f of its size, want at most %.3f", c.name, size, c.most)
		}
	}
}

// TestChunkRoundTripsEvenIfEncoderSampleIsMisleading puts noise in every position that the encoder
// does not sample.
func TestChunkRoundTripsEvenIfEncoderSampleIsMisleading(t *testing.T) {
	const n = 100 << 10
	chunk := make([]byte, 2*n)
	noise := syntheticWeights(FP32, 2*n, 1)
	sampled := make([]bool, n)
	for i := range sampleGroups {
		at := jitteredSampleIndex(i, (n-7)/sampleGroups)
		for j := range 8 {
			sampled[at+j] = true
		}
	}
	for i, s := range sampled {
		if !s {
			chunk[2*i], chunk[2*i+1] = noise[4*(i/2)], noise[4*(i/2)+1]
		}
	}
	for _, c := range []Codec{Huff, Pack, Delta} {
		checkRoundTrip(t, c, BF16, make([]byte, len(chunk)), chunk)
	}
}

// TestEncodedBytesMatchGoldenValues checks that the encoding is identical on every CPU and in every
// version. Chunks are identified by their encoded bytes, so a relayed chunk would otherwise not
// match the request.
func TestEncodedBytesMatchGoldenValues(t *testing.T) {
	for _, c := range []struct {
		codec Codec
		t     DType
		want  string
	}{
		{Pack, BF16, "203680 296d8e8dc"},
		{Pack, FP16, "261129 2cbcdc041"},
		{Pack, FP32, "255553 93de68cbe"},
		{Pack, E4M3, "252240 9f3acd31e"},
		{Delta, BF16, "20479 8f9f282c9a"},
		{Huff, BF16, "203239 788e285dc"},
	} {
		var enc Encoder
		chunk := syntheticWeights(c.t, 300<<10, 7)
		out, _, err := encodeWithOptionalBase(&enc, nil, c.codec, c.t, perturbedCopy(chunk, c.t), chunk)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%d %x", len(out), sha256.Sum256(out))[:16]; got != c.want {
			t.Errorf("codec %v, type %v: length and hash of the encoding = %q, want the golden value %q", c.codec, c.t, got, c.want)
		}
	}
}

func decodeWithOptionalBase(d *Decoder, dst []byte, c Codec, t DType, base, src []byte) error {
	if c == Delta {
		return d.DecodeDelta(dst, t, base, src)
	}
	return d.Decode(dst, c, t, src)
}
