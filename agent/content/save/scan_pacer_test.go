package save

import (
	"testing"
	"time"
)

func TestOnlyRepeatedSlowScansDelayTheNextScan(t *testing.T) {
	var p scanPacer
	for i, c := range []struct{ took, want time.Duration }{
		{time.Millisecond, 0}, {3 * time.Second, 0}, {time.Second, 0}, {time.Second, 0},
		{5 * time.Second, 20 * time.Second}, {time.Millisecond, 0},
	} {
		if got := p.pauseAfter(c.took); got != c.want {
			t.Errorf("scan %d: pauseAfter(%v) = %v, want %v", i, c.took, got, c.want)
		}
	}
}
