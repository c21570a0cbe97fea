package balance

import (
	"time"

	"llmos/proto/util/backoff"
)

// A circuit opens for minOpenDuration after maxConsecutiveFailures failures. Each failed trial
// doubles the duration, up to maxOpenDuration. The failure count matches Envoy's outlier detection
// (consecutive_5xx: 5). The durations are shorter than Envoy's, because dead replicas are removed
// from the routes anyway.
const (
	maxConsecutiveFailures = 5
	minOpenDuration        = time.Second
	maxOpenDuration        = 30 * time.Second
	maxWarmupRequests      = 4 // concurrent requests to a replica before its first success
)

// circuitBreaker keeps requests away from a failing replica. An open circuit admits no requests
// until openUntil. The circuit then admits one trial request, and closes if the trial succeeds. A
// new replica may still be warming up, so it gets only a few concurrent requests until its first
// success.
type circuitBreaker struct {
	hasSucceeded bool          // the replica has answered at least one request
	probing      bool          // a trial request is in flight
	failures     int           // consecutive failures
	openFor      time.Duration // duration of the current open period; 0 if closed
	openUntil    int64         // Unix nanoseconds
}

// allowsRequest reports whether the circuit admits another request, given the replica's number of
// outstanding requests.
func (c *circuitBreaker) allowsRequest(now int64, outstanding int) bool {
	if c.openFor > 0 {
		return !c.probing && now >= c.openUntil
	}
	return c.hasSucceeded || outstanding < maxWarmupRequests
}

// recordStart records that a request was sent. If the circuit is open, the request is the trial.
func (c *circuitBreaker) recordStart() { c.probing = c.openFor > 0 }

// recordOutcome updates the circuit with the result of a request. A request that was abandoned
// without a response is ignored, unless the request was the trial or unresponsive is true.
func (c *circuitBreaker) recordOutcome(now time.Time, o Outcome, unresponsive bool) {
	switch {
	case o.Unresponsive && c.probing:
		c.trip(now, backoff.Delay(c.openFor, maxOpenDuration, 1))
	case unresponsive && c.openFor == 0:
		c.trip(now, minOpenDuration)
	case !o.Failed && o.Responded:
		*c = circuitBreaker{hasSucceeded: true}
	case !o.Failed:
		c.probing = false
	case c.probing:
		c.trip(now, backoff.Delay(c.openFor, maxOpenDuration, 1))
	case o.Exited && c.openFor == 0:
		c.trip(now, minOpenDuration)
	default:
		if c.failures++; c.openFor == 0 && c.failures >= maxConsecutiveFailures {
			c.trip(now, minOpenDuration)
		}
	}
}

func (c *circuitBreaker) trip(now time.Time, duration time.Duration) {
	c.probing, c.openFor, c.openUntil = false, duration, now.Add(duration).UnixNano()
}
