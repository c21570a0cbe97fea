package balance

// The cost of a replica is measured in prompt tokens that must be prefilled before a response
// starts. The cost covers both this request and later requests. DESIGN.md explains each term.
const (
	// decodeCostTokens is the cost of each request in flight, whose decoding takes a part of every
	// engine step.
	decodeCostTokens = 100
	// rendezvousCacheFraction is the fraction of a prompt that the conversation's home replica is
	// assumed to have cached, if earlier turns went through other gateways.
	rendezvousCacheFraction = 0.5
	// prefillGraceFactor scales the expected prefill time. Without a first token as confirmation, a
	// prompt stays in the backlog for this multiple of the expected time.
	prefillGraceFactor = 4
	// maxCandidates limits how many replicas a pick examines, in addition to the replicas that have
	// cached part of the prompt.
	maxCandidates = 64

	promptSizeWindow   = 100 // picks in the moving average avgPrefillTokens
	queueLengthWindow  = 20  // searches in the moving average avgQueuedTokens
	engineLoadWindow   = 100 // scrapes in the moving averages of engine load
	maxGatewayEstimate = 64
)

// pickState holds the state of the replica search for one request.
type pickState struct {
	now             int64   // Unix nanoseconds
	tokens          float64 // prompt tokens
	blocks          int     // prompt blocks
	sharedBlocks    int     // leading blocks that all replicas have cached
	conversationKey uint64  // hash of the first block that is not cached everywhere; 0 if none
	holders         []*replicaState
	price           float64 // cost to later requests of each uncached token; see congestionPrice
	tokensPerNano   float64 // assumed prefill rate of a replica

	isRetry        bool          // do not use the request as a circuit breaker trial
	stalled        bool          // see Request.Stalled
	waitForHealthy bool          // a replica with a closed circuit is merely full, so wait for it
	sticky         *replicaState // the only eligible replica; nil if any replica is eligible
	best           *replicaState
	cost           float64
	uncachedTokens float64 // tokens that best would have to prefill
}

// congestionPrice returns the cost to later requests of prefilling one token, given the average
// number of prompts waiting per replica. The price is near zero on idle replicas, and grows by
// about one per waiting prompt under load.
func congestionPrice(waiting float64) float64 { return waiting * waiting / (1 + waiting) }

// matchPrefixes starts a search for r and determines how many leading blocks of the prompt each
// replica has cached.
func (bl *Balancer) matchPrefixes(r Request) pickState {
	c := pickState{now: r.Now.UnixNano(), tokens: float64(max(r.Tokens, 1)), blocks: len(r.Blocks), holders: bl.holderScratch[:0]}
	c.price = congestionPrice(bl.estimateGatewayCount() * bl.avgQueuedTokens / max(bl.avgPrefillTokens, 1))
	c.tokensPerNano = bl.prefillRate.tokens / bl.prefillRate.seconds / 1e9 / prefillGraceFactor
	bl.searchID++
	if !bl.policy.PrefixAffinity {
		return c
	}
	for k, b := range r.Blocks {
		h, ok := bl.prefixes.lookup(b)
		if !ok {
			break
		}
		if h[0] == heldByAll {
			if c.sharedBlocks == k {
				c.sharedBlocks++
			}
			continue
		}
		held := 0
		for _, slot := range h {
			m := bl.slots[slot]
			if m == nil || !m.present {
				continue
			}
			if m.searchID != bl.searchID {
				m.searchID, m.matchedBlocks = bl.searchID, c.sharedBlocks
				c.holders = append(c.holders, m)
			}
			if m.matchedBlocks == k || c.sharedBlocks == k {
				m.matchedBlocks = k + 1
				held++
			}
		}
		if held == 0 {
			break
		}
		if held == len(bl.members) && c.sharedBlocks == k {
			c.sharedBlocks++
		}
	}
	if c.sharedBlocks < len(r.Blocks) {
		c.conversationKey = r.Blocks[c.sharedBlocks]
	}
	bl.holderScratch = c.holders
	return c
}

// canUseReplica reports whether m has capacity and its circuit admits the request. includeOpen
// allows replicas with an open circuit as a last resort.
func (s *pickState) canUseReplica(m *replicaState, includeOpen bool) bool {
	open := m.circuit.openFor > 0
	switch {
	case m.Concurrency > 0 && m.outstanding >= m.Concurrency && (!s.stalled || open || m.responsiveness.consecutiveUnanswered > 0):
		return false
	case open && (includeOpen && s.waitForHealthy || !includeOpen && s.isRetry):
		return false
	}
	return includeOpen && !m.Unhealthy || m.circuit.allowsRequest(s.now, m.outstanding)
}

// findCheapest stores the lowest-cost replica in c.best. The candidates are the replicas that have
// cached part of the prompt, the conversation's home replica, and up to maxCandidates other
// replicas. includeOpen allows replicas with an open circuit.
func (bl *Balancer) findCheapest(c *pickState, tried []string, includeOpen bool) {
	n := len(bl.members)
	if n == 0 {
		return
	}
	try := func(m *replicaState, match float64) {
		if c.sticky != nil && m != c.sticky || !c.canUseReplica(m, includeOpen) || containsID(tried, m.ID) {
			return
		}
		if m.responsiveness.consecutiveUnanswered > 0 { // the replica may be stalled, so ignore its cache
			match = float64(c.sharedBlocks)
		}
		uncached := c.tokens * (1 - cachedFraction(match, c.blocks))
		cost := (m.remainingPrefillTokens(c)+uncached+decodeCostTokens*float64(m.outstanding))*m.prefillRate.slowdownRelativeTo(bl.prefillRate) + c.price*uncached + timeoutPenaltyTokens*float64(m.responsiveness.consecutiveUnanswered)
		if c.best == nil || cost < c.cost {
			c.best, c.cost, c.uncachedTokens = m, cost, uncached
		}
	}
	if c.sticky != nil {
		match := c.sharedBlocks
		if c.sticky.searchID == bl.searchID {
			match = max(match, c.sticky.matchedBlocks)
		}
		try(c.sticky, float64(match))
		return
	}
	others := bl.estimateGatewayCount()
	if others > 1.2 && c.conversationKey != 0 {
		m := bl.rendezvousReplica(c.conversationKey)
		held := float64(c.sharedBlocks) + rendezvousCacheFraction*(1-1/others)*float64(c.blocks-c.sharedBlocks)
		if m.searchID == bl.searchID {
			held = max(held, float64(m.matchedBlocks))
		}
		try(m, held)
	}
	if n > maxCandidates {
		for _, m := range c.holders {
			try(m, float64(max(m.matchedBlocks, c.sharedBlocks)))
		}
	}
	waiting := 0.0
	scanned := min(n, maxCandidates)
	at := int(bl.rotation % uint64(n))
	for range scanned {
		m := bl.members[at]
		if at++; at == n {
			at = 0
		}
		waiting += m.remainingPrefillTokens(c)
		match := c.sharedBlocks
		if m.searchID == bl.searchID {
			match = max(match, m.matchedBlocks)
		}
		try(m, float64(match))
	}
	bl.avgQueuedTokens += (waiting/float64(scanned) - bl.avgQueuedTokens) / queueLengthWindow
}

// rendezvousReplica returns the home replica for a conversation key. Rendezvous hashing gives every
// gateway the same result without coordination.
func (bl *Balancer) rendezvousReplica(key uint64) *replicaState {
	var best *replicaState
	highest := uint64(0)
	for _, m := range bl.members {
		if h := mix64(m.idHash ^ key); best == nil || h > highest {
			best, highest = m, h
		}
	}
	return best
}

// cachedFraction returns the fraction of a prompt's bytes that the first match blocks cover. blocks
// is the number of complete blocks in the prompt.
func cachedFraction(match float64, blocks int) float64 {
	if match <= 0 {
		return 0
	}
	totalBytes := float64(blockOffsets[min(blocks, len(blockOffsets)-2)]+blockOffsets[min(blocks+1, len(blockOffsets)-1)]) / 2
	return float64(blockOffsets[min(int(match), len(blockOffsets)-1)]) / totalBytes
}
