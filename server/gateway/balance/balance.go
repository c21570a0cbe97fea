// Package balance selects the replica that serves a request, based on load, cached prompt prefixes,
// session affinity and circuit breakers. A gateway keeps one Balancer per service and reports the
// outcome of every request to it.
//
// The package is pure: callers pass the current time and a random seed, and the package does no
// I/O. DESIGN.md explains the cost model.
package balance

import (
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Replica describes a replica that can receive requests.
type Replica struct {
	ID          string
	Concurrency int    // maximum requests in flight from this gateway; 0 means unlimited
	Unhealthy   bool   // failing its health check; unlike a healthy replica, never bypasses an open circuit
	CacheEpoch  uint64 // changes when the replica clears its prefix cache
}

// Request describes one attempt of a request. The caller must pass the same value to Pick,
// RecordFirstToken and RecordOutcome.
type Request struct {
	Now              time.Time // start time of the attempt; also identifies the attempt
	Blocks           []uint64  // from HashPromptBlocks; if empty, cached prefixes are ignored
	Tokens           int       // estimated prompt tokens; 0 if unknown
	Conversation     uint64    // from HashConversation; 0 if the prompt has no messages
	HistoryTokens    int       // estimated leading tokens that earlier turns of the conversation have sent
	AvoidOpenCircuit bool      // wait instead of using a replica whose circuit is open
	IsRetry          bool      // another replica had the request; do not use it as a circuit breaker trial
	Stalled          bool      // the first replica stalled; may exceed the concurrency of a working replica
	WasSuspected     bool      // for the caller only: suspected of a crash once, but has succeeded since
	Adapter          string    // for the caller only: the LoRA adapter that the replica must have
	MinWeights       int64     // for the caller only: the oldest weight version that the replica may have
	ClientHash       uint64    // identifies the client for session affinity; 0 for none
	Pin              uint64    // required replica, if working; see PinForReplica; overrides ClientHash; 0 for none
}

// Outcome is the result of one attempt on a replica.
type Outcome struct {
	Elapsed      time.Duration // from Request.Now to the end of the response or the failure
	Responded    bool          // at least part of the response arrived
	Failed       bool          // the replica failed; a client disconnect is not a failure
	Exited       bool          // the replica's process has exited
	Unresponsive bool          // the attempt was abandoned before the replica sent anything
	FirstToken   time.Duration // from Request.Now to the first response content
}

// EngineLoad holds the load metrics that a replica's engine reports.
type EngineLoad struct {
	Running int // requests being processed, from all gateways
	Waiting int // requests accepted but not started
}

// Policy configures a Balancer.
type Policy struct {
	PrefixAffinity bool   // prefer replicas that have cached a prefix of the prompt
	Seed           uint64 // differs per gateway, so that gateways do not make the same choices
}

// Balancer selects among the replicas of one service, based on one gateway's view. It is not safe
// for concurrent use.
type Balancer struct {
	policy                             Policy
	members                            []*replicaState // in the order passed to SetReplicas
	byID                               map[string]*replicaState
	slots                              []*replicaState // indexed by replicaState.slot; slot 0 is unused
	nextSlot                           int             // next slot to assign
	prefixes                           prefixIndex
	rotation                           uint64          // starting offset of the search, so that ties are broken round-robin
	searchID                           uint64          // incremented for each Pick
	prefillRate                        prefillRate     // across all replicas
	responseRate                       prefillRate     // like prefillRate, but with non-streamed responses and no initial value
	holderScratch                      []*replicaState // reused as prefixMatch.holders
	avgLocalRequests, avgTotalRequests float64         // per replica: from this gateway and from all gateways
	slowestFirstToken                  time.Duration   // decaying maximum of recent times to first token
}

// New returns a Balancer without replicas.
func New(p Policy) *Balancer {
	g := &Balancer{policy: p, byID: map[string]*replicaState{}, slots: make([]*replicaState, 1), nextSlot: 1, rotation: mix64(p.Seed)}
	g.prefixes = prefixIndex{current: map[uint64]blockHolders{}}
	g.prefixes.resize(0)
	g.prefillRate = prefillRate{seconds: 1, tokens: initialTokensPerSecond}
	return g
}

// SetReplicas replaces the set of replicas that receive requests. A removed replica gets no new
// requests, but is tracked until its outstanding requests finish.
func (bl *Balancer) SetReplicas(replicas []Replica) {
	old := bl.members
	for _, m := range old {
		m.present = false
	}
	bl.members = make([]*replicaState, 0, len(replicas))
	for _, r := range replicas {
		m := bl.byID[r.ID]
		if m == nil {
			m = &replicaState{idHash: xxhash.Sum64String(r.ID)}
			bl.byID[r.ID] = m
			bl.assignSlot(m)
		} else if m.CacheEpoch != r.CacheEpoch { // the index entries of the old slot no longer match
			bl.slots[m.slot] = nil
			bl.assignSlot(m)
		}
		if !m.present {
			m.Replica, m.present = r, true
			bl.members = append(bl.members, m)
		}
	}
	for _, m := range old {
		bl.removeIfUnused(m)
	}
	bl.prefixes.resize(len(bl.members))
}

// assignSlot assigns m a slot number for the prefix index. Slots are assigned round-robin, so that
// index entries of a slot's previous owner have time to expire.
func (bl *Balancer) assignSlot(m *replicaState) {
	for range commonBlock {
		if bl.nextSlot == commonBlock {
			bl.nextSlot = 1
		}
		if bl.nextSlot == len(bl.slots) {
			bl.slots = append(bl.slots, nil)
		}
		if bl.slots[bl.nextSlot] == nil {
			m.slot, bl.slots[bl.nextSlot] = uint16(bl.nextSlot), m
			bl.nextSlot++
			return
		}
		bl.nextSlot++
	}
}

// removeIfUnused drops the state of m if m has been removed and has no outstanding requests.
func (bl *Balancer) removeIfUnused(m *replicaState) {
	if !m.present && m.outstanding == 0 {
		delete(bl.byID, m.ID)
		if m.slot > 0 {
			bl.slots[m.slot] = nil
		}
	}
}

// Pick selects a replica that is not in tried, and counts the request as outstanding on that
// replica until RecordOutcome. Pick returns false if no replica has capacity. A replica with an
// open circuit is skipped unless all circuits are open, because an attempt is better than a
// rejection.
func (bl *Balancer) Pick(r Request, tried ...string) (Replica, bool) {
	var c pickState
	bl.startPick(&c, r, tried)
	bl.findCheapest(&c, tried, false)
	if c.best == nil && !r.AvoidOpenCircuit {
		c.waitForHealthy = slices.ContainsFunc(bl.members, func(m *replicaState) bool {
			return m.circuit.openFor == 0 && (c.sticky == nil || m == c.sticky) && !containsID(tried, m.ID)
		})
		bl.findCheapest(&c, tried, true)
	}
	if c.best == nil {
		return Replica{}, false
	}
	m := c.best
	bl.decayEstimates()
	m.addRequest(&c)
	m.circuit.recordStart()
	if bl.policy.PrefixAffinity {
		bl.prefixes.add(r.Blocks, m.slot)
	}
	bl.rotation++
	return m.Replica, true
}

// RecordFirstToken records the arrival of the first event of a streamed response, which shows that
// prefill has finished. It is not called for other responses, whose prefill time is unknown.
func (bl *Balancer) RecordFirstToken(id string, r Request, now time.Time) {
	if m := bl.byID[id]; m != nil {
		if seconds, tokens := m.finishPrefill(r.Now, now); tokens > 0 {
			bl.prefillRate.addSample(seconds, tokens)
			bl.responseRate.addSample(seconds, tokens)
		}
	}
}

// RecordOutcome records the result of a request that Pick assigned to the replica id. It must be
// called exactly once for each successful Pick.
func (bl *Balancer) RecordOutcome(id string, r Request, o Outcome) {
	m := bl.byID[id]
	if m == nil || m.outstanding == 0 {
		return
	}
	prompt, wasPending := m.removeRequest(r.Now)
	o.Unresponsive = o.Unresponsive && o.Elapsed >= min(bl.slowestFirstToken, conclusiveWait) // a short wait proves nothing
	if o.Unresponsive || o.Responded && !o.Failed {
		m.responsiveness.recordTry(r, !o.Unresponsive)
	}
	if o.Responded && !o.Failed {
		bl.slowestFirstToken = max(time.Duration(float64(bl.slowestFirstToken)*slowestDecay), o.FirstToken)
		if wasPending {
			bl.responseRate.addSample(o.FirstToken.Seconds(), prompt.uncachedTokens+firstTokenOverheadTokens)
		}
	}
	m.circuit.recordOutcome(r.Now.Add(o.Elapsed), o, o.Unresponsive && bl.isTimeoutOutlier(m))
	bl.removeIfUnused(m)
}

// ObserveEngineLoad records the load that a replica's engine reports. The load is used only to
// estimate the share of traffic from other gateways. The metrics are about a second old and
// identical for all gateways, so routing on them would send all gateways to the same replica.
func (bl *Balancer) ObserveEngineLoad(id string, e EngineLoad) {
	if m := bl.byID[id]; m != nil {
		bl.avgLocalRequests += (float64(m.outstanding) - bl.avgLocalRequests) / engineLoadWindow
		bl.avgTotalRequests += (float64(max(e.Running+e.Waiting, m.outstanding)) - bl.avgTotalRequests) / engineLoadWindow
	}
}

// estimateGatewayCount estimates the number of active gateways from the ratio of the engines' total
// requests to this gateway's requests. The result is at least 1.
func (bl *Balancer) estimateGatewayCount() float64 {
	if bl.avgLocalRequests <= 0 {
		return 1
	}
	return min(bl.avgTotalRequests/bl.avgLocalRequests, maxGatewayEstimate)
}

// CountClosedCircuits returns the number of replicas whose circuit is closed.
func (bl *Balancer) CountClosedCircuits() (n int) {
	for _, m := range bl.members {
		if m.circuit.openFor == 0 {
			n++
		}
	}
	return n
}

// CountResponsive returns the number of replicas that show no sign of failure. A new replica counts
// until its first response is overdue.
func (bl *Balancer) CountResponsive(now time.Time) (n int) {
	for _, m := range bl.members {
		late := !m.circuit.hasSucceeded && len(m.prompts) > 0 && now.UnixNano()-m.prompts[0].sentAt >= int64(bl.slowestFirstToken)
		if m.circuit.openFor == 0 && m.circuit.failures == 0 && m.responsiveness.consecutiveUnanswered == 0 && !late {
			n++
		}
	}
	return n
}

// FailedLastRequest reports whether the replica failed its most recent request.
func (bl *Balancer) FailedLastRequest(id string) bool {
	m := bl.byID[id]
	return m != nil && (m.circuit.failures > 0 || m.circuit.openFor > 0)
}

// maxRecentRequests limits how many requests RecentRequestsSince includes because they were sent
// recently.
const maxRecentRequests = 8

// RecentRequestsSince returns the send time of the oldest request in the replica's recent set, or
// the zero time if the set is empty. The set is the newest quarter of the requests that the replica
// has not started to answer. Requests sent since after extend the set to at most maxRecentRequests.
func (bl *Balancer) RecentRequestsSince(id string, after time.Time) time.Time {
	m := bl.byID[id]
	if m == nil || len(m.prompts) == 0 {
		return time.Time{}
	}
	all := len(m.prompts)
	n := (all + 3) / 4
	for n < min(all, maxRecentRequests) && m.prompts[all-n-1].sentAt >= after.UnixNano() {
		n++
	}
	return time.Unix(0, m.prompts[all-n].sentAt)
}

// OutstandingRequests returns the number of requests from this gateway that are in flight on the
// replica.
func (bl *Balancer) OutstandingRequests(id string) int {
	if m := bl.byID[id]; m != nil {
		return m.outstanding
	}
	return 0
}

func containsID(ids []string, id string) bool { return len(ids) > 0 && slices.Contains(ids, id) }
