package codec

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestSparseDeltaRoundTripsAndRejectsTruncation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		dtype := rapid.SampledFrom([]DType{Bytes, BF16, FP32, E4M3}).Draw(t, "type")
		size := rapid.SampledFrom([]int{32 << 10, 32<<10 + 24, blockBytes + 4099}).Draw(t, "size")
		base := syntheticWeights(FP32, size+4, 1)[:size]
		next := slices.Clone(base)
		for range rapid.IntRange(0, 100).Draw(t, "changes") {
			at := 4 * rapid.IntRange(0, size/4-1).Draw(t, "position")
			le.PutUint32(next[at:], le.Uint32(next[at:])+uint32(rapid.Int32().Draw(t, "difference")))
		}
		var e Encoder
		delta, ok, err := e.EncodeDelta(nil, dtype, base, next)
		if !ok || err != nil || delta[0] != blockSparse {
			t.Fatalf("EncodeDelta() = %t, %v, want a sparse block", ok, err)
		}
		var d Decoder
		got := make([]byte, size)
		if err := d.DecodeDelta(got, dtype, base, delta); err != nil || !bytes.Equal(got, next) {
			t.Fatalf("DecodeDelta() = %v or returned other bytes, want the new version", err)
		}
		cut := rapid.IntRange(0, len(delta)-1).Draw(t, "cut")
		if err := d.DecodeDelta(got, dtype, base, delta[:cut]); err == nil {
			t.Fatalf("DecodeDelta() of %d of %d bytes succeeded, want an error", cut, len(delta))
		}
		delta[cut] = rapid.Byte().Draw(t, "damage")
		_ = d.DecodeDelta(got, dtype, base, delta) // must not panic
	})
}

func TestSparseBlockFormatIsStable(t *testing.T) {
	base := make([]byte, 1024)
	next := slices.Clone(base)
	next[4] = 1
	// The gap 2 has the bits 1, 0, 1 at order 2. The difference +1 has the bits 1, 1 at order 1.
	want := []byte{blockSparse, 2, 1, 1, 0b11101}
	if got, _, _ := new(Encoder).EncodeDelta(nil, BF16, base, next); !bytes.Equal(got, want) {
		t.Errorf("EncodeDelta() = %v, want %v", got, want)
	}
}

func BenchmarkSparseDelta(b *testing.B) {
	for _, percent := range []int{1, 3} {
		base := syntheticWeights(BF16, MaxChunkBytes, 1)
		next := slices.Clone(base)
		random := rand.New(rand.NewPCG(1, 2))
		for range percent * len(next) / 200 {
			next[2*random.IntN(len(next)/2)] ^= 1
		}
		var e Encoder
		delta, _, _ := e.EncodeDelta(nil, BF16, base, next)
		name := fmt.Sprintf("changed=%d/", percent)
		b.Run(name+"encode", func(b *testing.B) {
			b.SetBytes(MaxChunkBytes)
			for b.Loop() {
				delta, _, _ = e.EncodeDelta(delta[:0], BF16, base, next)
			}
			b.ReportMetric(float64(len(delta)), "bytes")
		})
		b.Run(name+"decode", func(b *testing.B) {
			b.SetBytes(MaxChunkBytes)
			var d Decoder
			out := make([]byte, len(base))
			for b.Loop() {
				if err := d.DecodeDelta(out, BF16, base, delta); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
