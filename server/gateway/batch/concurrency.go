package batch

import "time"

const (
	initialConcurrency  = 4
	minSamplesPerRound  = 16   // minimum responses per throughput measurement
	minThroughputGain   = 1.08 // throughput ratio required to keep a higher limit
	maxThroughputLoss   = 1.03 // throughput ratio that a lower limit may lose
	backoffFactor       = 0.7  // multiplies the limit after a rejection
	slowGrowthFactor    = 1.25 // growth per round after the first rejection, and for upward probes
	roundsBetweenProbes = 4    // stable rounds before another limit is tried
)

// concurrencyLimiter finds the concurrency beyond which throughput stops improving. Throughput is
// derived from latency with Little's law. Counting responses would be misleading, because batching
// engines deliver responses in bursts. A rejection means that other requests need the capacity, and
// lowers the limit immediately.
//
// The limiter reads no clock. All times are durations since the start of the run.
type concurrencyLimiter struct {
	maxLimit     int
	limit        float64
	rampingUp    bool    // the limit grows until throughput stops improving
	growthFactor float64 // 2 at first, slowGrowthFactor after a rejection

	changedAt    time.Duration // time of the last limit change; earlier requests are ignored
	samples      int           // responses in the current round
	totalLatency time.Duration // sum of the latencies in the current round

	rate         float64 // responses per second at the accepted limit; 0 if unknown
	baseline     float64 // accepted limit while another limit is being tried; otherwise 0
	stableRounds int     // rounds since the last probe
	probeDown    bool    // the next probe tries a lower limit
}

func newConcurrencyLimiter(limit int) *concurrencyLimiter {
	return &concurrencyLimiter{maxLimit: max(limit, 1), limit: float64(min(initialConcurrency, max(limit, 1))), rampingUp: true, growthFactor: 2}
}

func (l *concurrencyLimiter) currentLimit() int { return min(max(int(l.limit), 1), l.maxLimit) }

// recordRejection lowers the limit after a request was rejected for lack of capacity. The limiter
// then ramps up again, because the service may scale up for the batch.
func (l *concurrencyLimiter) recordRejection(sent, now time.Duration) {
	if sent < l.changedAt {
		return
	}
	l.rampingUp, l.growthFactor, l.baseline, l.stableRounds, l.rate = true, slowGrowthFactor, 0, 0, 0
	l.setLimit(float64(l.currentLimit())*backoffFactor, now)
}

// recordResponse records the latency of a request, and adjusts the limit at the end of each round.
func (l *concurrencyLimiter) recordResponse(sent, now time.Duration) {
	if sent < l.changedAt {
		return
	}
	l.totalLatency += now - sent
	if l.samples++; l.samples < max(l.currentLimit(), minSamplesPerRound) || l.totalLatency <= 0 {
		return
	}
	rate := float64(l.currentLimit()) * float64(l.samples) / l.totalLatency.Seconds()
	l.samples, l.totalLatency = 0, 0
	switch {
	case l.rampingUp && rate > l.rate*minThroughputGain:
		l.rate, l.baseline = rate, l.limit
		l.setLimit(max(l.limit*l.growthFactor, l.limit+1), now)
	case l.rampingUp: // the higher limit did not help
		l.rampingUp = false
		l.setLimit(l.baseline, now)
		l.baseline = 0
	case l.baseline > 0:
		l.finishProbe(rate, now)
	default:
		l.rate = rate
		if l.stableRounds++; l.stableRounds >= roundsBetweenProbes {
			l.startProbe(now)
		}
	}
}

// startProbe tries a different limit for one round. Probes alternate between a higher and a lower
// limit.
func (l *concurrencyLimiter) startProbe(now time.Duration) {
	l.baseline, l.stableRounds = l.limit, 0
	if l.probeDown {
		l.setLimit(l.limit*0.8, now)
	} else {
		l.setLimit(max(l.limit*slowGrowthFactor, l.limit+1), now)
	}
	if l.currentLimit() == int(l.baseline) {
		l.baseline = 0
	}
	l.probeDown = !l.probeDown
}

// finishProbe keeps a higher limit if throughput improved, and a lower limit if throughput barely
// dropped. Otherwise, it restores the baseline.
func (l *concurrencyLimiter) finishProbe(rate float64, now time.Duration) {
	more := l.limit > l.baseline
	if more && rate < l.rate*minThroughputGain || !more && rate*maxThroughputLoss < l.rate {
		l.setLimit(l.baseline, now)
	} else {
		l.rate = rate
	}
	l.baseline = 0
}

func (l *concurrencyLimiter) setLimit(number float64, now time.Duration) {
	l.limit, l.changedAt, l.samples, l.totalLatency = min(max(number, 1), float64(l.maxLimit)), now, 0, 0
}
