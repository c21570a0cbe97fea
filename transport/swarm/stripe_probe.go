package swarm

import "time"

const (
	// A measurement lasts at least minProbeDuration and covers at least minProbeBytes per connection.
	minProbeDuration = 200 * time.Millisecond
	minProbeBytes    = 4 << 20
	minTrialDuration = time.Second // includes the handshakes and TCP's slow start

	// A shorter transfer gains too little from stripes.
	minStripedBytes   = 128 << 20
	minStripedSeconds = 2

	minStripeGain       = 1.25 // speedup that justifies the stripes
	stripeRetryInterval = 30 * time.Second
)

// stripeProbe decides whether a fetch uses stripes. It measures the rate without stripes, tries
// stripes, and keeps them if the rate rises. A fetch therefore takes more cores only if they are
// idle and the network has spare capacity. The caller supplies the time.
type stripeProbe struct {
	active bool // the fetch uses stripes

	since      time.Time // start of the current measurement
	bytesSince int64     // bytes received before since
	baseline   float64   // bytes per second without stripes; nonzero only during a trial
	retryAt    time.Time
}

// update takes the total bytes received and remaining, and returns the new value of p.active.
// offered is true if any source has offered stripes.
func (p *stripeProbe) update(now time.Time, received, remaining int64, offered bool) bool {
	elapsed, bytes := now.Sub(p.since), float64(received-p.bytesSince)
	switch {
	case p.since.IsZero():
	case p.baseline > 0:
		if elapsed < minTrialDuration || p.baseline*elapsed.Seconds() < float64(minProbeBytes*connsPerSource()) {
			return p.active
		}
		p.active = bytes/elapsed.Seconds() >= minStripeGain*p.baseline
		p.baseline, p.retryAt = 0, now.Add(stripeRetryInterval)
	case p.active || elapsed < minProbeDuration || bytes < minProbeBytes:
		return p.active
	default:
		rate := bytes / elapsed.Seconds()
		if offered && !now.Before(p.retryAt) && remaining >= minStripedBytes && float64(remaining) >= rate*minStripedSeconds {
			p.active, p.baseline = true, rate
		}
	}
	p.since, p.bytesSince = now, received
	return p.active
}
