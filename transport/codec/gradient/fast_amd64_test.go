package gradient

import (
	"bytes"
	"math"
	"testing"

	"pgregory.net/rapid"
)

// withoutAVX2 runs f with the AVX2 assembly disabled.
func withoutAVX2(f func()) {
	was := useAVX2
	useAVX2 = false
	defer func() { useAVX2 = was }()
	f()
}

// TestAVX2AssemblyMatchesPortableGo checks that the assembly and the portable Go code produce
// identical bits for every codec, including for inputs with NaN and infinity.
func TestAVX2AssemblyMatchesPortableGo(t *testing.T) {
	if !useAVX2 {
		t.Skip("this CPU has no AVX2")
	}
	rapid.Check(t, func(t *rapid.T) {
		v := drawVector(t, "values", rapid.IntRange(0, 1500).Draw(t, "n"))
		residual := drawVector(t, "residual", len(v))
		start := drawVector(t, "start", len(v))
		for c := Exact; c <= lastCodec; c++ {
			r1, r2 := append([]float32(nil), residual...), append([]float32(nil), residual...)
			a1, a2 := append([]float32(nil), start...), append([]float32(nil), start...)
			b1, b2 := make([]float32, len(v)), make([]float32, len(v))
			var code1, code2 []byte
			run := func(code *[]byte, r, a, b []float32) {
				*code = c.Encode(nil, v, r)
				if err := c.Accumulate(a, *code); err != nil {
					t.Fatal(err)
				}
				if err := c.Decode(b, *code); err != nil {
					t.Fatal(err)
				}
				Scale(b, 0.3)
			}
			run(&code1, r1, a1, b1)
			withoutAVX2(func() { run(&code2, r2, a2, b2) })
			if !bytes.Equal(code1, code2) {
				t.Fatalf("codec %s: the assembly and the portable Go code produced different encodings, want identical bytes", c)
			}
			checkSameBits(t, c.String()+" residual", r1, r2)
			checkSameBits(t, c.String()+" sum", a1, a2)
			checkSameBits(t, c.String()+" decoded", b1, b2)
		}
	})
}

// checkSameBits checks that a and b have identical bits, except that any NaN matches any other NaN.
func checkSameBits(t *rapid.T, what string, a, b []float32) {
	for i := range a {
		if math.Float32bits(a[i]) != math.Float32bits(b[i]) && (a[i] == a[i] || b[i] == b[i]) {
			t.Fatalf("%s: element %d = %v in assembly, want %v as in portable Go", what, i, a[i], b[i])
		}
	}
}
