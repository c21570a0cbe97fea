package codec

import (
	"encoding/binary"
	"math"
	"slices"
)

// syntheticWeights returns deterministic data that is distributed like the weights of a trained
// layer. The compressed size is within 2% of that of real weights.
func syntheticWeights(t DType, size int, seed uint64) []byte {
	out := make([]byte, size)
	state := seed
	next := func() uint64 { // splitmix64
		state += 0x9e3779b97f4a7c15
		z := state
		z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
		z = (z ^ z>>27) * 0x94d049bb133111eb
		return z ^ z>>31
	}
	normal := func() float32 { // sum of eight uniform variables, scaled to a standard deviation of 0.02
		a, b := next(), next()
		sum := 0.0
		for range 4 {
			sum += float64(a&0xffff) + float64(b&0xffff)
			a, b = a>>16, b>>16
		}
		return float32((sum/65535 - 4) * 0.02 * 1.2247)
	}
	switch t {
	case BF16:
		for i := 0; i+2 <= size; i += 2 {
			binary.LittleEndian.PutUint16(out[i:], uint16(math.Float32bits(normal())>>16))
		}
	case FP16:
		for i := 0; i+2 <= size; i += 2 {
			binary.LittleEndian.PutUint16(out[i:], truncateToFP16(normal()))
		}
	case E4M3: // scaled so that the largest value just fits, as in quantization
		for i := range out {
			out[i] = truncateToFP8(normal()*5000, 4)
		}
	case E5M2:
		for i := range out {
			out[i] = truncateToFP8(normal()*5000, 5)
		}
	case FP32:
		for i := 0; i+4 <= size; i += 4 {
			binary.LittleEndian.PutUint32(out[i:], math.Float32bits(normal()))
		}
	default:
		const words = "the rank of a task is its place in the gang, and a gang starts whole or not at all; "
		for i := range out {
			if i%32 == 0 {
				state = next()
			}
			out[i] = words[(uint64(i)+state>>40)%uint64(len(words))]
		}
	}
	return out
}

// perturbedCopy simulates the previous training step. It returns a copy of numbers with the lowest
// bit flipped in one of five elements.
func perturbedCopy(numbers []byte, t DType) []byte {
	base := slices.Clone(numbers)
	for i := 0; i < len(base); i += t.Width() {
		if uint32(i+1)*2654435761>>16%5 == 0 {
			base[i] ^= 1
		}
	}
	return base
}

// truncateToFP16 converts f to binary16 by truncation. f must not overflow, and subnormal results
// become zero.
func truncateToFP16(f float32) uint16 {
	bits := math.Float32bits(f)
	sign := uint16(bits >> 16 & 0x8000)
	exponent := int(bits>>23&0xff) - 127 + 15
	if exponent <= 0 {
		return sign
	}
	return sign | uint16(exponent)<<10 | uint16(bits>>13&0x3ff)
}

// truncateToFP8 converts f, by truncation, to an 8-bit float with the given number of exponent
// bits.
func truncateToFP8(f float32, exponentBits int) byte {
	bits := math.Float32bits(f)
	sign, mantissa := byte(bits>>24&0x80), 7-exponentBits
	exponent := int(bits>>23&0xff) - 127 + 1<<(exponentBits-1) - 1
	if exponent <= 0 {
		return sign
	}
	return sign | byte(exponent<<mantissa) | byte(bits>>(23-mantissa))&(1<<mantissa-1)
}
