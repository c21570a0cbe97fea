package balance

import "time"

// replicaState is the balancer's state for one replica.
type replicaState struct {
	Replica
	present        bool
	slot           uint16 // 0 if no slot was free, in which case prefixes are not tracked
	outstanding    int
	circuit        circuitBreaker
	responsiveness responsiveness
	idHash         uint64          // hash of Replica.ID
	searchID       uint64          // search for which matchedBlocks is valid
	matchedBlocks  int             // leading blocks of the prompt that the replica has cached
	queuedTokens   float64         // prefill backlog at the time queuedAt
	queuedAt       int64           // Unix nanoseconds
	prompts        []pendingPrompt // prompts without a first token yet, in send order
	prefillRate    prefillRate
	// regret is a decaying sum over the replica's requests: the load that each request found here, minus
	// the least load of any replica. It grows while the replica's cache attracts more than its share.
	regret float64
}

// pendingPrompt is a prompt whose prefill is not known to have finished.
type pendingPrompt struct {
	sentAt           int64   // Unix nanoseconds
	uncachedTokens   float64 // tokens of this prompt that the replica had not cached
	cumulativeTokens float64 // backlog at send time, including this prompt
}

// prefillRate measures prefill speed over approximately the last rateWindowTokens tokens.
type prefillRate struct{ seconds, tokens float64 }

const (
	rateWindowTokens = 100_000
	// ratePriorTokens is the weight of the average rate in a replica's estimate. After this many
	// tokens, the replica's own measurements count as much as the average.
	ratePriorTokens = 20_000
	// rateTolerance is the factor by which a replica's speed must differ from the average to affect
	// the cost. Smaller differences are noise from varying load.
	rateTolerance          = 1.4
	initialTokensPerSecond = 5000 // assumed prefill rate before the first measurement
	// firstTokenOverheadTokens is the fixed part of the time to first token, expressed in prompt
	// tokens. It covers the engine step in progress and the step that produces the token.
	firstTokenOverheadTokens = 100
)

func (p *prefillRate) addSample(seconds, tokens float64) {
	keep := max(0, 1-tokens/rateWindowTokens)
	p.seconds, p.tokens = p.seconds*keep+seconds, p.tokens*keep+tokens
}

// secondsPerToken returns the measured time for one token, or 0 if there are no samples.
func (p *prefillRate) secondsPerToken() float64 {
	if p.tokens <= 0 {
		return 0
	}
	return p.seconds / p.tokens
}

// slowdownRelativeTo returns the ratio of p's time per token to the average all. The result is 1 if
// there are no samples or the ratio is within rateTolerance.
func (p *prefillRate) slowdownRelativeTo(all prefillRate) float64 {
	if all.seconds <= 0 || p.tokens <= 0 {
		return 1
	}
	mean := all.seconds / all.tokens
	ratio := (p.seconds + ratePriorTokens*mean) / ((p.tokens + ratePriorTokens) * mean)
	if ratio > 1/rateTolerance && ratio < rateTolerance {
		return 1
	}
	return ratio
}

// remainingPrefillTokens estimates the replica's current prefill backlog: the queued tokens minus
// the tokens processed since queuedAt.
func (s *replicaState) remainingPrefillTokens(c *pickState) float64 {
	if s.queuedTokens == 0 {
		return 0
	}
	return max(0, s.queuedTokens-float64(c.now-s.queuedAt)*c.tokensPerNano)
}

// load estimates how long a new prompt would wait on the replica, in tokens at the average speed.
func (s *replicaState) load(c *pickState, slowdown float64) float64 {
	work := s.remainingPrefillTokens(c) + decodeCostTokens*float64(s.outstanding)
	return work*slowdown + timeoutPenaltyTokens*float64(s.responsiveness.consecutiveUnanswered)
}

// addRequest records that the request of c is being sent to the replica.
func (s *replicaState) addRequest(c *pickState) {
	s.outstanding++
	s.regret += c.load - c.leastLoad
	s.queuedTokens, s.queuedAt = s.remainingPrefillTokens(c)+c.uncachedTokens, c.now
	s.prompts = append(s.prompts, pendingPrompt{sentAt: c.now, uncachedTokens: c.uncachedTokens, cumulativeTokens: s.queuedTokens})
}

// finishPrefill removes the prompt with the given send time from the backlog. Earlier prompts are
// removed too, because engines prefill in order. finishPrefill returns the elapsed time and the
// tokens processed in that time, or zeros if the prompt is not pending.
func (s *replicaState) finishPrefill(sent, now time.Time) (seconds, tokens float64) {
	at := sent.UnixNano()
	for i, p := range s.prompts {
		if p.sentAt != at {
			continue
		}
		seconds, tokens = now.Sub(sent).Seconds(), p.cumulativeTokens+firstTokenOverheadTokens
		s.prefillRate.addSample(seconds, tokens)
		s.prompts = s.prompts[:copy(s.prompts, s.prompts[i+1:])]
		s.queuedTokens, s.queuedAt = 0, now.UnixNano()
		for _, p := range s.prompts {
			s.queuedTokens += p.uncachedTokens
		}
		break
	}
	return seconds, tokens
}

// removeRequest records that the request with the given send time has ended, with any outcome. It
// returns the request's prompt if the prompt was still pending.
func (s *replicaState) removeRequest(sent time.Time) (prompt pendingPrompt, wasPending bool) {
	s.outstanding--
	at := sent.UnixNano()
	for i, p := range s.prompts {
		if p.sentAt == at {
			s.prompts = append(s.prompts[:i], s.prompts[i+1:]...)
			return p, true
		}
	}
	return pendingPrompt{}, false
}
