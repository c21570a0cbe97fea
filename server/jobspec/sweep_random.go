package jobspec

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"strconv"

	pb "llmos/proto/llmos/v1"
)

// This file draws the random samples of a sweep. A value is a hash of the seed, the parameter's
// name and the sample's number. More samples or parameters therefore leave the other values
// unchanged. Users rely on a seed giving the same values in every release.

const sampleDigits = 6 // significant digits of a sampled real number

// randomParameter is a parameter whose values are drawn from a distribution.
type randomParameter struct {
	name string
	draw distribution
}

// distribution converts 64 uniformly distributed bits to a value.
type distribution func(bits uint64) string

func drawSamples(parameters []randomParameter, samples, seed int32) (columns []*pb.SweepParameter) {
	for _, p := range parameters {
		column := &pb.SweepParameter{Name: p.name}
		for i := range samples {
			sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %s", seed, i, p.name))
			column.Values = append(column.Values, p.draw(binary.BigEndian.Uint64(sum[:])))
		}
		columns = append(columns, column)
	}
	return columns
}

func choiceDistribution(choices []string) distribution {
	return func(bits uint64) string { return choices[bits%uint64(len(choices))] }
}

// integerDistribution includes both bounds.
func integerDistribution(low, high int64) distribution {
	return func(bits uint64) string { return strconv.FormatInt(low+int64(bits%uint64(high-low+1)), 10) }
}

func uniformDistribution(low, high float64) distribution {
	return func(bits uint64) string { return formatSample(interpolate(low, high, bits), low, high) }
}

func logUniformDistribution(low, high float64) distribution {
	return func(bits uint64) string {
		return formatSample(math.Exp(interpolate(math.Log(low), math.Log(high), bits)), low, high)
	}
}

func interpolate(low, high float64, bits uint64) float64 {
	fraction := float64(bits>>11) / (1 << 53)
	return float64(low*(1-fraction)) + float64(high*fraction) // the conversions prevent a fused multiply-add
}

// formatSample rounds v, unless the rounded value would be outside the bounds.
func formatSample(v, low, high float64) string {
	text := strconv.FormatFloat(v, 'g', sampleDigits, 64)
	if rounded, err := strconv.ParseFloat(text, 64); err == nil && rounded >= low && rounded <= high {
		return text
	}
	return strconv.FormatFloat(min(max(v, low), high), 'g', -1, 64)
}
