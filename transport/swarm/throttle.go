package swarm

import (
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// backgroundThrottle gives foreground transfers priority over background transfers. While a
// foreground transfer is active, all background transfers together are limited to 5% of the
// foreground rate. The limit is at least 1 MiB/s to prevent starvation.
type backgroundThrottle struct {
	mu             sync.Mutex
	lastForeground time.Time // when foreground bytes were last transferred
	meter          rateMeter // foreground rate
	limiter        *rate.Limiter
}

func newBackgroundThrottle() *backgroundThrottle {
	return &backgroundThrottle{limiter: rate.NewLimiter(minBackgroundBytesPerSecond, maxFrameBytes)}
}

// recordForegroundBytes records n bytes of foreground traffic and adjusts the background limit.
func (t *backgroundThrottle) recordForegroundBytes(n int) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastForeground = now
	t.meter.add(n)
	if r, ok := t.meter.updateRate(now); ok {
		t.limiter.SetLimit(rate.Limit(max(minBackgroundBytesPerSecond, backgroundShare*r)))
	}
}

func (t *backgroundThrottle) isForegroundActive() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.lastForeground) < foregroundActiveWindow
}

// allow reports whether a background transfer may move n bytes now. The result is always true while
// no foreground transfer is active.
func (t *backgroundThrottle) allow(n int) bool {
	return !t.isForegroundActive() || t.limiter.AllowN(time.Now(), min(n, maxFrameBytes))
}

// rateMeter measures a transfer rate as an exponentially weighted moving average. The owner must
// provide locking.
type rateMeter struct {
	bytes int
	since time.Time
	rate  float64 // bytes per second
}

func (m *rateMeter) add(n int) { m.bytes += n }

// updateRate takes a new sample if pollInterval has passed since the last sample. It returns the
// rate and whether a sample was taken.
func (m *rateMeter) updateRate(now time.Time) (float64, bool) {
	if m.since.IsZero() {
		m.since = now
		return 0, false
	}
	span := now.Sub(m.since)
	if span < pollInterval {
		return m.rate, false
	}
	newest := float64(m.bytes) / span.Seconds()
	if m.rate == 0 {
		m.rate = newest
	} else {
		m.rate += ewmaWeight * (newest - m.rate)
	}
	m.bytes, m.since = 0, now
	return m.rate, true
}
