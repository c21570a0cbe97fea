package stats

import (
	"slices"
	"testing"
)

func TestQuantilesOfUnsortedValues(t *testing.T) {
	for _, c := range []struct {
		values                []float64
		q, want, interpolated float64
	}{
		{nil, 0.5, 0, 0},
		{[]float64{7}, 0.99, 7, 7},
		{[]float64{3, 1, 2}, 0.5, 2, 2},
		{[]float64{4, 1, 3, 2}, 0, 1, 1},
		{[]float64{4, 1, 3, 2}, 0.5, 3, 2.5},
		{[]float64{4, 1, 3, 2}, 1, 4, 4},
	} {
		values := slices.Clone(c.values)
		if got := Quantile(values, c.q); got != c.want {
			t.Errorf("Quantile(%v, %v) = %v, want %v", c.values, c.q, got, c.want)
		}
		if got := InterpolatedQuantile(values, c.q); got != c.interpolated {
			t.Errorf("InterpolatedQuantile(%v, %v) = %v, want %v", c.values, c.q, got, c.interpolated)
		}
		if !slices.Equal(values, c.values) {
			t.Errorf("the values changed from %v to %v", c.values, values)
		}
	}
}
