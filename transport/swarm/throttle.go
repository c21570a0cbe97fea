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
