package swarm

import "time"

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

// recentMaxPeriod is half of the longest time for which a recentMax remembers a sample.
const recentMaxPeriod = 100 * time.Millisecond

// recentMax tracks the maximum of the samples in the current and the previous period.
type recentMax struct {
	periodStart       time.Time
	current, previous float64
}

// add records a sample and returns the recent maximum.
func (m *recentMax) add(now time.Time, sample float64) float64 {
	if age := now.Sub(m.periodStart); age >= 2*recentMaxPeriod {
		*m = recentMax{periodStart: now}
	} else if age >= recentMaxPeriod {
		*m = recentMax{periodStart: now, previous: m.current}
	}
	m.current = max(m.current, sample)
	return max(m.current, m.previous)
}
