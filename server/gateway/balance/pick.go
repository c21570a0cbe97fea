package balance

// The cost of a replica is measured in prompt tokens that must be prefilled before a response
// starts. The cost covers both this request and later requests. DESIGN.md explains each term.
const (
	// decodeCostTokens is the cost of each request in flight, whose decoding takes a part of every
	// engine step.
	decodeCostTokens = 100
	// missPrice is the cost to later requests of each uncached token.
	missPrice = 0.5
	// regretWeight is the part of a replica's regret that offsets the advantage of its cache.
	regretWeight = 0.1
	// regretWindow is the number of picks for each replica after which regret has decayed to 1/e.
	regretWindow = 20
	// slowdownWindow is the number of picks for each replica after which an idle replica's slow samples have decayed to 1/e.
	slowdownWindow = 100
	// homeBonusTokens makes all gateways start a conversation on its home replica, unless that replica is busier.
	homeBonusTokens = 1000
	// prefillGraceFactor scales the expected prefill time. Without a first token as confirmation, a
	// prompt stays in the backlog for this multiple of the expected time.
	prefillGraceFactor = 4
	// maxCandidates limits how many replicas a pick examines, in addition to the replicas that have
	// cached part of the prompt.
	maxCandidates = 64

	engineLoadWindow   = 100 // scrapes in the moving averages of engine load
	maxGatewayEstimate = 64
	// minGatewayEstimate is the estimate above which the balancer assumes that other gateways are active.
	minGatewayEstimate = 1.2
)

// pickState holds the state of the replica search for one request.
type pickState struct {
	prefixMatch
	now           int64   // Unix nanoseconds
	tokens        float64 // prompt tokens
	tokensPerNano float64 // assumed prefill rate of a replica

	home          *replicaState // where other gateways send the conversation; nil if there are none
	historyTokens float64       // leading tokens that earlier turns have sent
	foreignShare  float64       // fraction of the requests that pass other gateways

	isRetry        bool          // do not use the request as a circuit breaker trial
	stalled        bool          // see Request.Stalled
	waitForHealthy bool          // a replica with a closed circuit is merely full, so wait for it
	sticky         *replicaState // the only eligible replica; nil if any replica is eligible

	best           *replicaState
	cost           float64
	uncachedTokens float64 // tokens that best would have to prefill
	load           float64 // load of best
	leastLoad      float64 // among the eligible replicas
}

// startPick starts a search for r.
func (bl *Balancer) startPick(c *pickState, r Request, tried []string) {
	c.now = r.Now.UnixNano()
	c.tokens = float64(max(r.Tokens, 1))
	c.tokensPerNano = bl.prefillRate.tokens / bl.prefillRate.seconds / 1e9 / prefillGraceFactor
	c.isRetry = r.IsRetry
	c.stalled = r.Stalled
	if r.IsSticky() {
		c.sticky = bl.stickyReplica(r, tried)
	}
	bl.searchID++
	if !bl.policy.PrefixAffinity {
		return
	}
	bl.matchPrefixes(&c.prefixMatch, r.Blocks)
	if gateways := bl.estimateGatewayCount(); gateways > minGatewayEstimate {
		bl.findHome(c, r, gateways)
	}
}

// decayEstimates lowers the regret and the slowdown of the rotating candidates. Each replica takes its turn in a large fleet.
func (bl *Balancer) decayEstimates() {
	candidates := float64(min(len(bl.members), maxCandidates))
	factor := 1 - 1/(regretWindow*candidates)
	slowdownFactor := 1 - 1/(slowdownWindow*candidates)
	for _, part := range bl.rotatingCandidates() {
		for _, m := range part {
			m.regret *= factor
			if m.regret < 1 { // avoids subnormal numbers, which are slow
				m.regret = 0
			}
			// A replica that seems slow gets no requests, and thus no samples that would correct the estimate.
			if m.outstanding == 0 && m.prefillRate.slowdownRelativeTo(bl.prefillRate) > 1 {
				m.prefillRate.seconds *= slowdownFactor
				m.prefillRate.tokens *= slowdownFactor
			}
		}
	}
}

// findHome determines the replica to which other gateways have probably sent the conversation's earlier turns.
func (bl *Balancer) findHome(c *pickState, r Request, gateways float64) {
	key := r.Conversation
	c.historyTokens = float64(r.HistoryTokens)
	if key == 0 && c.sharedBlocks < len(r.Blocks) { // a plain prompt has no turns, so assume that half of its own text is old
		key = r.Blocks[c.sharedBlocks]
		c.historyTokens = c.tokens * (1 + cachedFraction(c.sharedBlocks, c.blocks)) / 2
	}
	if key != 0 {
		c.home = bl.rendezvousReplica(key)
		c.foreignShare = 1 - 1/gateways
	}
}

// rotatingCandidates returns up to maxCandidates replicas, as two slices. Each pick starts at the next replica.
func (bl *Balancer) rotatingCandidates() [2][]*replicaState {
	n := len(bl.members)
	if n == 0 {
		return [2][]*replicaState{}
	}
	from := int(bl.rotation % uint64(n))
	to := from + min(n, maxCandidates)
	return [2][]*replicaState{bl.members[from:min(to, n)], bl.members[:max(to-n, 0)]}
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

// findCheapest stores the lowest-cost replica in c.best. The candidates are the conversation's home
// replica, the replicas that have cached part of the prompt, and the rotating candidates. If none of
// those is eligible, all replicas are candidates. includeOpen allows replicas with an open circuit.
func (bl *Balancer) findCheapest(c *pickState, tried []string, includeOpen bool) {
	consider := func(m *replicaState) {
		if c.canUseReplica(m, includeOpen) && !containsID(tried, m.ID) {
			bl.compareCost(c, m)
		}
	}
	if c.sticky != nil {
		consider(c.sticky)
		return
	}
	if c.home != nil {
		consider(c.home)
	}
	if len(bl.members) > maxCandidates {
		for _, m := range c.holders {
			consider(m)
		}
	}
	for _, part := range bl.rotatingCandidates() {
		for _, m := range part {
			consider(m)
		}
	}
	if c.best == nil && len(bl.members) > maxCandidates {
		for _, m := range bl.members {
			consider(m)
		}
	}
}

// compareCost makes m the best replica if it has the lowest cost so far.
func (bl *Balancer) compareCost(c *pickState, m *replicaState) {
	slowdown := m.prefillRate.slowdownRelativeTo(bl.prefillRate)
	load := m.load(c, slowdown)
	cached := c.tokens * cachedFraction(bl.matchedBlocks(&c.prefixMatch, m), c.blocks)
	bonus := 0.0
	if m == c.home && m.responsiveness.consecutiveUnanswered == 0 {
		cached += c.foreignShare * max(min(c.historyTokens, c.tokens)-cached, 0)
		bonus = homeBonusTokens
	}
	tokenCost := slowdown + missPrice
	advantage := max(tokenCost*cached-regretWeight*m.regret, 0)
	cost := load + tokenCost*c.tokens - advantage - bonus

	if c.best == nil || load < c.leastLoad {
		c.leastLoad = load
	}
	if c.best == nil || cost < c.cost {
		c.best = m
		c.cost = cost
		c.load = load
		c.uncachedTokens = c.tokens - cached
	}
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
