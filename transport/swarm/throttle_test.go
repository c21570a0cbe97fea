package swarm

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestBackgroundTransfersYieldToForeground checks that background transfers together get 5% of the
// bandwidth while a foreground transfer runs, and are unthrottled as soon as it ends.
func TestBackgroundTransfersYieldToForeground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		y := newBackgroundThrottle()
		for range 10 {
			if !y.allow(maxFrameBytes) {
				t.Fatal("allow() = false without a foreground transfer, want true")
			}
		}
		const foregroundRate, span = 1000 << 20, 20 * time.Second // The foreground transfer runs at 1,000 MiB per second.
		passed := 0
		for start := time.Now(); time.Since(start) < span; time.Sleep(10 * time.Millisecond) {
			y.recordForegroundBytes(foregroundRate / 100)
			for y.allow(1 << 20) {
				passed += 1 << 20
			}
		}
		if share := float64(passed) / (foregroundRate * span.Seconds()); share < 0.04 || share > 0.06 {
			t.Errorf("background transfers got %.3f of the foreground bandwidth, want 0.04 to 0.06", share)
		}
		time.Sleep(foregroundActiveWindow)
		for range 3 {
			if !y.allow(maxFrameBytes) {
				t.Error("allow() = false after the foreground transfer ended, want true")
			}
		}
	})
}
