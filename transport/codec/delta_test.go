package codec

import (
	"encoding/binary"
	"math"
	"testing"
)

// weightsBeforeAndAfterStep returns two versions of the same weights. In the second version, each
// weight has changed randomly by the fraction by of the weights' standard deviation.
func weightsBeforeAndAfterStep(t DType, size int, by float64) (base, next []byte) {
	weights, steps := syntheticWeights(FP32, size*4/t.Width(), 1), syntheticWeights(FP32, size*4/t.Width(), 2)
	base, next = make([]byte, size), make([]byte, size)
	for i := range size / t.Width() {
		w := math.Float32frombits(binary.LittleEndian.Uint32(weights[4*i:]))
		m := w + float32(by)*math.Float32frombits(binary.LittleEndian.Uint32(steps[4*i:]))
		if t == FP32 {
			le.PutUint32(base[4*i:], math.Float32bits(w))
			le.PutUint32(next[4*i:], math.Float32bits(m))
			continue
		}
		le.PutUint16(base[2*i:], nearestBF16(w))
		le.PutUint16(next[2*i:], nearestBF16(m))
	}
	return base, next
}

func nearestBF16(f float32) uint16 {
	x := math.Float32bits(f)
	return uint16((x + 0x7fff + x>>16&1) >> 16)
}

// TestDeltaCodecMeetsCompressionRatioTargets checks the encoded size of a delta for several
// magnitudes of change from the base weights.
func TestDeltaCodecMeetsCompressionRatioTargets(t *testing.T) {
	for _, c := range []struct{ by, bf16, fp32 float64 }{
		{0.00005, 0.020, 0.394},
		{0.0005, 0.068, 0.500},
		{0.0015, 0.118, 0.549},
		{0.005, 0.206, 0.602},
		{0.05, 0.415, 0.709},
	} {
		for dtype, best := range map[DType]float64{BF16: c.bf16, FP32: c.fp32} {
			base, next := weightsBeforeAndAfterStep(dtype, MaxChunkBytes, c.by)
			if size := float64(checkRoundTrip(t, Delta, dtype, base, next)) / MaxChunkBytes; size > best {
				t.Errorf("Delta compresses %v weights that changed by %.3f%% to %.4f of their size, want at most %.3f", dtype, 100*c.by, size, best)
			} else {
				t.Logf("%v moved by %.3f %%: %.4f of the size, at most %.3f", dtype, 100*c.by, size, best)
			}
		}
	}
}
