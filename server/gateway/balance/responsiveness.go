package balance

import (
	"math"
	"time"
)

// An engine can accept requests and pass health checks without ever responding. The only symptom is
// that clients give up, but clients also give up on working engines. A replica is therefore judged
// by how likely its run of unanswered requests would be at the other replicas' rate.
const (
	// outlierProbability is the probability below which a run of unanswered requests excludes a
	// replica.
	outlierProbability = 0.001
	// responsivenessWindow is the approximate number of attempts over which the rate of unanswered
	// requests is measured.
	responsivenessWindow = 50
	// slowestDecay is the factor by which Balancer.slowestFirstToken decays with each successful
	// response.
	slowestDecay = 0.98
	// minStallMargin is the minimum margin of the stall threshold over the slowest recent time to
	// first token. The margin is half of that time if half is larger.
	minStallMargin = 400 * time.Millisecond
	// conclusiveWait is the wait after which an abandoned request always counts as unanswered, even
	// if responses are usually slower.
	conclusiveWait = time.Second
	// hardStallFactor determines when a request is stalled without further evidence: after this
	// multiple of the slowest recent time to first token plus one second.
	hardStallFactor = 10
	// provenStallFactor applies to a replica that has answered before. The waits of its overdue
	// requests must add up to this multiple of the stall threshold, because a single request may
	// just have a long response.
	provenStallFactor = 2
	// timeoutPenaltyTokens is the cost added for each consecutive unanswered request. It equals
	// about one second of prefill.
	timeoutPenaltyTokens = 5000
	// prefillMargin is the factor by which a prefill may be slower than measured. The time for each
	// token grows with the length of the prompt, and other gateways add to the backlog.
	prefillMargin = 10
	// slowestTokensPerSecond is the prefill rate that a service may have before its first response.
	// A large model on CPUs is about this slow.
	slowestTokensPerSecond = 10
)

// responsiveness tracks how many requests a replica has answered or left unanswered.
type responsiveness struct {
	answered, unanswered  float64 // decaying counts over about responsivenessWindow attempts
	consecutiveUnanswered int     // unanswered attempts since the last response
	lastAnsweredSentAt    int64   // send time of the newest answered request, in Unix nanoseconds
}

// recordTry records an attempt that was either answered or abandoned without a response.
func (rs *responsiveness) recordTry(r Request, answered bool) {
	rs.answered, rs.unanswered = rs.answered*(1-1.0/responsivenessWindow), rs.unanswered*(1-1.0/responsivenessWindow)
	if answered {
		rs.answered++
		rs.consecutiveUnanswered, rs.lastAnsweredSentAt = 0, max(rs.lastAnsweredSentAt, r.Now.UnixNano())
		return
	}
	rs.unanswered++
	rs.consecutiveUnanswered++
}

// isTimeoutOutlier reports whether the run of unanswered requests on m is too long to be chance,
// given the rate on the other replicas.
func (bl *Balancer) isTimeoutOutlier(m *replicaState) bool {
	answered, unanswered := 0.0, 0.0
	for _, o := range bl.members {
		if o != m {
			answered, unanswered = answered+o.responsiveness.answered, unanswered+o.responsiveness.unanswered
		}
	}
	return answered >= 1 && math.Pow((unanswered+0.5)/(answered+unanswered+1), float64(m.responsiveness.consecutiveUnanswered)) < outlierProbability
}

// IsRequestStalled reports whether a request that is waiting on the replica id should also be sent
// to another replica. The request must have waited much longer than recent responses took, and the
// replica must not have answered any later request. In addition, one of these conditions must hold:
//
//   - The replica left the previous request unanswered.
//   - The wait exceeds the limit that hardStallFactor sets.
//   - Another replica has answered a later request, subject to provenStallFactor.
func (bl *Balancer) IsRequestStalled(id string, r Request, now time.Time) bool {
	m := bl.byID[id]
	threshold := bl.slowestFirstToken + max(bl.slowestFirstToken/2, minStallMargin)
	sent := r.Now.UnixNano()
	if m == nil || now.Sub(r.Now) < threshold || m.responsiveness.lastAnsweredSentAt >= sent {
		return false
	}
	if m.responsiveness.consecutiveUnanswered > 0 || now.Sub(r.Now) >= hardStallFactor*(bl.slowestFirstToken+time.Second) {
		return true
	}
	var waited time.Duration
	for _, p := range m.prompts {
		if age := time.Duration(now.UnixNano() - p.sentAt); age > bl.slowestFirstToken {
			waited += age
		}
	}
	if waited < provenStallFactor*threshold && m.circuit.hasSucceeded && m.circuit.openFor == 0 {
		return false
	}
	for _, o := range bl.members {
		if o != m && o.responsiveness.lastAnsweredSentAt > sent {
			return true
		}
	}
	return false
}

// MayBePrefilling reports whether a working replica could still be reading the prompt of r or an
// earlier prompt. An engine may send nothing during that time, so silence does not prove a failure.
func (bl *Balancer) MayBePrefilling(id string, r Request, now time.Time) bool {
	m := bl.byID[id]
	if m == nil {
		return false
	}
	tokens := float64(r.Tokens) // the replica may have evicted the cached prefix
	for _, p := range m.prompts {
		if p.sentAt <= r.Now.UnixNano() {
			tokens = max(tokens, p.cumulativeTokens)
		}
	}
	secondsPerToken := prefillMargin * max(bl.responseRate.secondsPerToken(), m.prefillRate.secondsPerToken())
	if secondsPerToken == 0 {
		secondsPerToken = 1.0 / slowestTokensPerSecond
	}
	return now.Sub(r.Now).Seconds() < tokens*secondsPerToken
}

// IsUnresponsive reports whether the replica's circuit is open and its latest request went
// unanswered.
func (bl *Balancer) IsUnresponsive(id string) bool {
	m := bl.byID[id]
	return m != nil && m.circuit.openFor > 0 && m.responsiveness.consecutiveUnanswered > 0
}
