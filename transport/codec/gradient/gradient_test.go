package gradient

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"
)

// drawVector draws n values of widely varying magnitude, occasionally including NaN or infinity.
func drawVector(t *rapid.T, name string, n int) []float32 {
	r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, name), 1))
	odd := rapid.SampledFrom([]float64{0, 0, 0.001, 0.2}).Draw(t, name+" odd")
	v := make([]float32, n)
	for i := range v {
		v[i] = float32(r.NormFloat64() * math.Exp(3*r.NormFloat64()))
		if r.Float64() < odd {
			v[i] = []float32{0, float32(math.Copysign(0, -1)), float32(math.Inf(1)), float32(math.NaN()), 1e-42, math.MaxFloat32}[r.IntN(6)]
		}
	}
	return v
}

func normalVector(seed uint64, n int) []float32 {
	r := rand.New(rand.NewPCG(seed, 2))
	v := make([]float32, n)
	for i := range v {
		v[i] = float32(r.NormFloat64() * 1e-3)
	}
	return v
}

// TestErrorFeedbackPreservesGradientSumOverRounds encodes a constant gradient repeatedly with a
// lossy codec. The decoded values plus the final residual must add up to the sum of the inputs.
func TestErrorFeedbackPreservesGradientSumOverRounds(t *testing.T) {
	const n, rounds = 5000, 300
	v := normalVector(3, n)
	for _, c := range []Codec{Int8, TopK} {
		residual, sum := make([]float32, n), make([]float64, n)
		got := make([]float32, n)
		for range rounds {
			if err := c.Decode(got, c.Encode(nil, v, residual)); err != nil {
				t.Fatal(err)
			}
			for i := range got {
				sum[i] += float64(got[i])
			}
		}
		for i := range v {
			want := float64(v[i]) * rounds
			if have := sum[i] + float64(residual[i]); math.Abs(have-want) > 1e-4*math.Abs(want)+1e-6 {
				t.Fatalf("codec %s, element %d: the decoded sum is %v and the residual %v, want a total of %v", c, i, sum[i], residual[i], want)
			}
		}
	}
}

func TestCodecsMeetSizeAndErrorBounds(t *testing.T) {
	const n = 100_000
	v := normalVector(4, n)
	for _, c := range []struct {
		codec       Codec
		share, most float64 // relative encoded size, and maximum error relative to a block's largest value
	}{{Exact, 1, 0}, {BF16, 0.5, 1.0 / 256}, {Int8, 0.26, 0.5 / 127}, {TopK, 0.011, 1}} {
		code := c.codec.Encode(nil, v, nil)
		if share := float64(len(code)) / (4 * n); share > c.share || len(code) > c.codec.EncodedMax(n) {
			t.Errorf("codec %s: Encode() produced %.4f of the input size, want at most %.4f and within EncodedMax()", c.codec, share, c.share)
		}
		got := make([]float32, n)
		if err := c.codec.Decode(got, code); err != nil {
			t.Fatal(err)
		}
		for i := range v {
			if e := math.Abs(float64(got[i] - v[i])); e > c.most*6e-3 {
				t.Fatalf("codec %s: decoded element %d = %v, want %v within the error bound", c.codec, i, got[i], v[i])
			}
		}
	}
}

// TestNaNAndInfStayNonFiniteAfterDecoding checks that no codec turns NaN or infinity into a finite
// value, which would hide an overflow from a loss scaler.
func TestNaNAndInfStayNonFiniteAfterDecoding(t *testing.T) {
	for c := Exact; c <= lastCodec; c++ {
		for i, bad := range []float32{float32(math.Inf(-1)), float32(math.NaN()), float32(math.Inf(1)), float32(math.NaN())} {
			all := i >= 2 // whether all values are non-finite, or only one
			v := normalVector(5, 3000)
			v[1234] = bad
			if all {
				for i := range v {
					v[i] = bad
				}
			}
			residual := make([]float32, len(v))
			got := make([]float32, len(v))
			if err := c.Decode(got, c.Encode(nil, v, residual)); err != nil {
				t.Fatal(err)
			}
			if x := float64(got[1234]); !math.IsNaN(x) && !math.IsInf(x, 0) {
				t.Errorf("codec %s decoded %v as %v, want a non-finite value", c, bad, x)
			}
			for i, x := range residual {
				if math.IsNaN(float64(x)) || math.IsInf(float64(x), 0) {
					t.Fatalf("codec %s: the residual has %v at index %d, want finite values", c, x, i)
				}
			}
		}
	}
}

func TestCodecNamesAreParsed(t *testing.T) {
	for c := Exact; c <= lastCodec; c++ {
		if got, err := Parse(c.String()); err != nil || got != c {
			t.Errorf("Parse(%q) = %v, %v, want the same codec", c, got, err)
		}
	}
	if _, err := Parse("zip"); err == nil || err.Error() != `unknown gradient codec "zip": must be none, bf16, int8 or topk` {
		t.Error(err)
	}
}

// FuzzDecode checks that Decode returns an error for invalid input and never panics.
func FuzzDecode(f *testing.F) {
	for c := Exact; c <= lastCodec; c++ {
		f.Add(uint8(c), uint16(600), c.Encode(nil, normalVector(1, 600), nil))
	}
	f.Add(uint8(TopK), uint16(9), []byte{1, 0, 0, 0, 255, 255})
	f.Fuzz(func(t *testing.T, codec uint8, n uint16, code []byte) {
		dst := make([]float32, n)
		for _, err := range []error{Codec(codec).Decode(dst, code), Codec(codec).Accumulate(dst, code)} {
			if err == nil && len(code) > Codec(codec).EncodedMax(int(n)) {
				t.Fatalf("decoding accepted %d bytes for %d values of codec %s, want an error above EncodedMax()", len(code), n, Codec(codec))
			}
		}
	})
}

func BenchmarkCodec(b *testing.B) {
	v := normalVector(1, 1<<18)
	residual, out := make([]float32, len(v)), make([]float32, len(v))
	for c := Exact; c <= lastCodec; c++ {
		code := make([]byte, 0, c.EncodedMax(len(v)))
		b.Run(fmt.Sprintf("encode/%s", c), func(b *testing.B) {
			b.SetBytes(int64(4 * len(v)))
			for b.Loop() {
				code = c.Encode(code[:0], v, residual)
			}
		})
		b.Run(fmt.Sprintf("accumulate/%s", c), func(b *testing.B) {
			b.SetBytes(int64(4 * len(v)))
			for b.Loop() {
				if err := c.Accumulate(out, code); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
