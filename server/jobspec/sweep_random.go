package jobspec

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strconv"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file draws the random samples of a sweep. A value is a hash of the seed, the parameter's
// name and the sample's number. If all parameters are discrete, a sample that repeats an earlier
// sample is drawn again. More samples leave the earlier samples unchanged. Users rely on a seed
// giving the same values in every release.

const (
	sampleDigits = 6  // significant digits of a sampled real number
	maxRedraws   = 16 // for one sample; the sample then takes the next unused combination
)

// randomParameter is a parameter whose values are drawn from a distribution.
type randomParameter struct {
	name string
	distribution
}

// distribution converts 64 uniformly distributed bits to a value.
type distribution struct {
	// size is the number of outcomes, or 0 for a range of real numbers. If size is positive, the
	// value depends only on bits%size. A choice that is listed twice counts as two outcomes.
	size  uint64
	value func(bits uint64) string
}

func drawSamples(parameters []randomParameter, samples, seed int32) ([]*pb.SweepParameter, error) {
	combinations := countCombinations(parameters)
	if combinations > 0 && combinations < uint64(samples) {
		return nil, invalidf("the sweep has %d samples, but its random parameters have only %s", samples, humanize.Plural(int(combinations), "combination")).
			Hint("to run every combination, list the values in grid instead of random; otherwise, lower samples")
	}
	columns := make([]*pb.SweepParameter, len(parameters))
	for k, p := range parameters {
		columns[k] = &pb.SweepParameter{Name: p.name}
	}
	used := map[uint64]bool{}
	for sample := range samples {
		if combinations == 0 {
			for k, p := range parameters {
				columns[k].Values = append(columns[k].Values, p.value(sampleBits(seed, sample, p.name, 0)))
			}
			continue
		}
		c := drawCombination(parameters, seed, sample, 0)
		for redraw := 1; used[c] && redraw <= maxRedraws; redraw++ {
			c = drawCombination(parameters, seed, sample, redraw)
		}
		for used[c] {
			c = (c + 1) % combinations
		}
		used[c] = true
		for k, p := range slices.Backward(parameters) {
			columns[k].Values = append(columns[k].Values, p.value(c%p.size))
			c /= p.size
		}
	}
	return columns, nil
}

// countCombinations returns the number of distinct samples. It returns 0 if a parameter is a range
// of real numbers, or if the number overflows.
func countCombinations(parameters []randomParameter) uint64 {
	n := uint64(1)
	for _, p := range parameters {
		if p.size == 0 || n > math.MaxUint64/p.size {
			return 0
		}
		n *= p.size
	}
	return n
}

// drawCombination returns a mixed-radix number with one digit for each discrete parameter.
func drawCombination(parameters []randomParameter, seed, sample int32, redraw int) (c uint64) {
	for _, p := range parameters {
		c = c*p.size + sampleBits(seed, sample, p.name, redraw)%p.size
	}
	return c
}

func sampleBits(seed, sample int32, name string, redraw int) uint64 {
	key := fmt.Appendf(nil, "%d %d %s", seed, sample, name)
	if redraw > 0 {
		key = fmt.Appendf(key, " %d", redraw)
	}
	sum := sha256.Sum256(key)
	return binary.BigEndian.Uint64(sum[:])
}

func choiceDistribution(choices []string) distribution {
	size := uint64(len(choices))
	return distribution{size, func(bits uint64) string { return choices[bits%size] }}
}

// integerDistribution includes both bounds.
func integerDistribution(low, high int64) distribution {
	size := uint64(high - low + 1)
	return distribution{size, func(bits uint64) string { return strconv.FormatInt(low+int64(bits%size), 10) }}
}

func uniformDistribution(low, high float64) distribution {
	return distribution{value: func(bits uint64) string { return formatSample(interpolate(low, high, bits), low, high) }}
}

func logUniformDistribution(low, high float64) distribution {
	return distribution{value: func(bits uint64) string {
		return formatSample(math.Exp(interpolate(math.Log(low), math.Log(high), bits)), low, high)
	}}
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
