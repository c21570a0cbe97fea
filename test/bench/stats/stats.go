// Package stats computes the medians and quantiles that the benchmarks report. The functions accept
// values in any order, leave the values unchanged, and return zero if there are no values.
package stats

import (
	"cmp"
	"slices"
)

// Median returns the middle value, or the larger of the two middle values.
func Median[T cmp.Ordered](values []T) T { return Quantile(values, 0.5) }

// Quantile returns the value that follows the lowest fraction q of the values. The result is the
// minimum if q is 0, and the maximum if q is 1.
func Quantile[T cmp.Ordered](values []T, q float64) T {
	if len(values) == 0 {
		var zero T
		return zero
	}
	sorted := slices.Sorted(slices.Values(values))
	rank := int(q * float64(len(sorted)))
	return sorted[min(rank, len(sorted)-1)]
}

// InterpolatedQuantile returns the q-quantile, interpolated linearly between the two nearest values.
// It is less biased than Quantile for a small sample.
func InterpolatedQuantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	rank := q * float64(len(sorted)-1)
	low := int(rank)
	high := min(low+1, len(sorted)-1)
	return sorted[low] + (rank-float64(low))*(sorted[high]-sorted[low])
}
