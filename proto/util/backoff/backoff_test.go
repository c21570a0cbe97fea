package backoff

import (
	"math"
	"slices"
	"testing"
	"time"
)

func TestDelayDoublesUpToLimitWithoutOverflow(t *testing.T) {
	for _, tt := range []struct {
		initial, limit int64
		n              int
		want           int64
	}{
		{100, 1000, -1, 100},
		{100, 1000, 0, 100},
		{100, 1000, 3, 800},
		{100, 1000, 4, 1000},
		{2, 5, 1, 4},
		{2000, 1000, 0, 1000},
		{0, 1000, math.MaxInt, 0},
		{3, math.MaxInt64, math.MaxInt, math.MaxInt64},
	} {
		if got := Delay(tt.initial, tt.limit, tt.n); got != tt.want {
			t.Errorf("Delay(%d, %d, %d) = %d, want %d", tt.initial, tt.limit, tt.n, got, tt.want)
		}
	}
}

func TestBackoffRestartsAfterReset(t *testing.T) {
	b := New(2, 5)
	got := []time.Duration{b.Next(), b.Next(), b.Next(), b.Next()}
	b.Reset()
	got = append(got, b.Next())
	if want := []time.Duration{2, 4, 5, 5, 2}; !slices.Equal(got, want) {
		t.Errorf("Backoff.Next() returned %v, want %v", got, want)
	}
}
