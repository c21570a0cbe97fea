package replication

import (
	"cmp"
	"maps"
	"slices"
)

// fetchChains holds the download chains for one content digest. Each member has at most one
// upstream node. A change examines only the members that it touches, the ends of the chains and the
// holders. Only addMember, deleteMember and setUpstream may change the links.
type fetchChains struct {
	members map[string]*chainMember
	holders []string // sorted IDs of the nodes that have the complete content

	successors map[string][]*chainMember // members by the ID of their upstream node
	heads      map[string]*chainMember   // members whose upstream is not a member
	tails      map[string]*chainMember   // members without a successor
	touched    []*chainMember            // members that changed since the last call of changedAssignments

	isOutboundOnly func(node string) bool // may be nil
}

// chainMember is a node that is downloading the content.
type chainMember struct {
	node          string
	upstream      string // member or holder that this node fetches from; empty if there is none
	doneBytes     int64
	rate          float64
	failedSources []string // sources that this node reported as failing
	demoted       bool     // already moved to the end of a chain for being slow
	assigned      []string // sources in the last assignment sent
	// graceReportsLeft is the number of further reports for which the node keeps its existing
	// sources. A previous leader may have assigned sources that have not reported to this leader
	// yet.
	graceReportsLeft int
}

// isServed reports whether a member has a source from this tracker. m may be nil.
func (m *chainMember) isServed() bool {
	return m != nil && m.upstream != "" && m.graceReportsLeft == 0
}

func newFetchChains(isOutboundOnly func(node string) bool) *fetchChains {
	return &fetchChains{
		members:        map[string]*chainMember{},
		successors:     map[string][]*chainMember{},
		heads:          map[string]*chainMember{},
		tails:          map[string]*chainMember{},
		isOutboundOnly: isOutboundOnly,
	}
}

// setHolders sets the nodes that have the complete content, excluding nodes that are still
// fetching.
func (c *fetchChains) setHolders(nodes []string) {
	c.holders = slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return c.members[n] != nil })
	slices.Sort(c.holders)
	c.holders = slices.Compact(c.holders)
}

func (c *fetchChains) isHolder(node string) bool {
	_, found := slices.BinarySearch(c.holders, node)
	return found
}

// addMember adds a member without an upstream node. Other members may already fetch from the new member.
func (c *fetchChains) addMember(m *chainMember) {
	c.members[m.node] = m
	c.heads[m.node] = m
	if len(c.successors[m.node]) == 0 {
		c.tails[m.node] = m
	}
	for _, next := range c.successors[m.node] {
		delete(c.heads, next.node)
		c.touched = append(c.touched, next)
	}
}

// deleteMember deletes a member, but leaves its successors connected to the node.
func (c *fetchChains) deleteMember(m *chainMember) {
	c.setUpstream(m, "")
	delete(c.members, m.node)
	delete(c.heads, m.node)
	delete(c.tails, m.node)
	for _, next := range c.successors[m.node] {
		c.heads[next.node] = next
		c.touched = append(c.touched, next)
	}
}

// setUpstream makes m fetch from node, which is empty for none.
func (c *fetchChains) setUpstream(m *chainMember, node string) {
	old := m.upstream
	c.successors[old] = slices.DeleteFunc(c.successors[old], func(other *chainMember) bool { return other == m })
	if len(c.successors[old]) == 0 {
		delete(c.successors, old)
		if before := c.members[old]; before != nil {
			c.tails[old] = before
		}
	}
	m.upstream = node
	if node != "" {
		c.successors[node] = append(c.successors[node], m)
		delete(c.tails, node)
	}
	if c.members[node] == nil {
		c.heads[m.node] = m
	} else {
		delete(c.heads, m.node)
	}
	c.touched = append(c.touched, m)
}

// moveSuccessors makes the successors of the node from fetch from the node to.
func (c *fetchChains) moveSuccessors(from, to string) {
	for _, next := range slices.Clone(c.successors[from]) {
		c.setUpstream(next, to)
	}
}

// removeMember removes a node from its chain and connects its successors to its upstream node.
func (c *fetchChains) removeMember(node string) {
	before := ""
	if m := c.members[node]; m != nil {
		before = m.upstream
		c.deleteMember(m)
	}
	c.moveSuccessors(node, before)
}

// affectedMembers returns the members whose sources may have to change, sorted by ID. Those are the
// touched members, and the heads, which depend on the holders.
func (c *fetchChains) affectedMembers() []*chainMember {
	affected := slices.DeleteFunc(slices.Clone(c.touched), func(m *chainMember) bool { return c.members[m.node] != m })
	if len(c.holders) > 0 {
		affected = slices.AppendSeq(affected, maps.Values(c.heads)) // unordered: sorted below
	}
	slices.SortFunc(affected, func(a, b *chainMember) int { return cmp.Compare(a.node, b.node) })
	return slices.Compact(affected)
}

// assignUpstreams picks an upstream node for every member that lacks a usable upstream, starting
// with the member that has the most data. A member's successors move with the member.
func (c *fetchChains) assignUpstreams() {
	var unassigned []*chainMember
	for _, m := range c.affectedMembers() {
		if m.graceReportsLeft == 0 && !c.hasUsableUpstream(m) {
			c.setUpstream(m, "")
			unassigned = append(unassigned, m)
		}
	}
	slices.SortStableFunc(unassigned, func(a, b *chainMember) int { return cmp.Compare(b.doneBytes, a.doneBytes) })
	for _, m := range unassigned {
		c.assignUpstream(m)
	}
}

// assignUpstream connects a member that has no upstream node.
func (c *fetchChains) assignUpstream(m *chainMember) {
	upstream := c.pickUpstream(m)
	if upstream == "" && len(c.holders) > 0 {
		// The successors may reach a holder that m cannot reach, and can then serve m.
		for _, next := range slices.Clone(c.successors[m.node]) {
			c.setUpstream(next, "")
			c.assignUpstream(next)
		}
		upstream = c.pickUpstream(m)
	}
	if upstream == "" && len(m.failedSources) > 0 {
		m.failedSources, m.assigned = nil, nil // every source has failed, so retry all sources
		upstream = c.pickUpstream(m)
	}
	c.setUpstream(m, upstream)
}

// hasUsableUpstream reports whether m fetches from a holder or a member that has not failed, and
// is not part of a cycle. Reports about the chains of earlier leaders can form a cycle.
func (c *fetchChains) hasUsableUpstream(m *chainMember) bool {
	if slices.Contains(m.failedSources, m.upstream) {
		return false
	}
	if c.members[m.upstream] == nil {
		return c.isHolder(m.upstream)
	}
	origin, _ := c.findOrigin(m.upstream, m)
	return origin != m.node
}

// findOrigin follows the upstream links from node, and returns the first node that is stop or is not a
// member. depth is the number of members before that node. In a cycle without stop, origin is empty.
func (c *fetchChains) findOrigin(node string, stop *chainMember) (origin string, depth int) {
	for ; depth <= len(c.members); depth++ {
		m := c.members[node]
		if m == nil || m == stop {
			return node, depth
		}
		node = m.upstream
	}
	return "", depth
}

// The kinds of upstream node, in order of preference.
const (
	unusedHolder = iota
	openChainEnd // the end of a chain that is not full
	usedHolder
	chainBranch // the middle of a chain, or the end of a full chain
	// relayPenalty ranks an outbound-only node after all kinds of direct source.
	relayPenalty
)

// upstreamChoice is the best upstream node that a search has found so far.
type upstreamChoice struct {
	node string
	rank [3]int // the kind, and two tie breakers; lower is better
}

// pickUpstream returns the best upstream node for m, or "" if no node leads to a holder.
func (c *fetchChains) pickUpstream(m *chainMember) string {
	if len(c.holders) == 0 {
		return ""
	}
	var best upstreamChoice
	for _, holder := range c.holders {
		rank := [3]int{unusedHolder}
		if served := len(c.successors[holder]); served > 0 {
			rank = [3]int{usedHolder, served}
		}
		c.considerUpstream(&best, m, holder, rank)
		if best.node != "" && best.rank[0] == unusedHolder {
			return best.node
		}
	}
	c.considerMembers(&best, m, c.tails)
	if best.node == "" || best.rank[0] >= chainBranch {
		c.considerMembers(&best, m, c.members)
	}
	return best.node
}

// considerMembers considers those candidates as the upstream of m that lead to a holder.
func (c *fetchChains) considerMembers(best *upstreamChoice, m *chainMember, candidates map[string]*chainMember) {
	for node, other := range candidates { // unordered: the lowest ID wins a tie
		served := len(c.successors[node])
		if served > 0 && best.node != "" && best.rank[0] < chainBranch+relayPenalty && c.needsRelay(node) {
			continue // the node cannot win, so its chain need not be followed
		}
		origin, depth := c.findOrigin(node, m)
		if !c.isHolder(origin) {
			continue
		}
		rank := [3]int{chainBranch, served, depth}
		if served == 0 && depth < maxChainLength {
			rank = [3]int{openChainEnd, 0, depth}
			if other.demoted {
				rank[1] = 1 // avoid fetching from a slow node
			}
		}
		c.considerUpstream(best, m, node, rank)
	}
}

// considerUpstream replaces best if node is a better upstream for m.
func (c *fetchChains) considerUpstream(best *upstreamChoice, m *chainMember, node string, rank [3]int) {
	if slices.Contains(m.failedSources, node) {
		return
	}
	if c.needsRelay(node) {
		rank[0] += relayPenalty
	}
	order := slices.Compare(rank[:], best.rank[:])
	winsTie := order == 0 && node < best.node
	if best.node == "" || order < 0 || winsTie {
		*best = upstreamChoice{node: node, rank: rank}
	}
}

func (c *fetchChains) needsRelay(node string) bool {
	return c.isOutboundOnly != nil && c.isOutboundOnly(node)
}

// isSlow reports whether a member lags behind its upstream member, and has not been demoted yet.
func (c *fetchChains) isSlow(m *chainMember) bool {
	before := c.members[m.upstream]
	if before == nil || m.demoted {
		return false
	}
	return m.rate <= slowRateRatio*before.rate && before.doneBytes-m.doneBytes >= slowLagBytes
}

// demoteIfSlow moves a slow member to the end of a chain and connects its successors to its
// upstream node. A member is demoted at most once, so that a slow source cannot make the chain
// reorder forever.
func (c *fetchChains) demoteIfSlow(m *chainMember) {
	if !c.isSlow(m) || len(c.successors[m.node]) == 0 {
		return
	}
	m.demoted = true
	c.moveSuccessors(m.node, m.upstream)
	c.setUpstream(m, "")
	c.assignUpstreams()
}

// changedAssignments records and returns a new assignment for each member whose sources changed.
func (c *fetchChains) changedAssignments(digest string) (out []SourceAssignment) {
	affected := c.affectedMembers()
	c.touched = nil
	extraSources := c.shareIdleHolders(affected)
	for _, m := range affected {
		if m.upstream == "" || m.graceReportsLeft > 0 {
			continue
		}
		sources := append([]string{m.upstream}, extraSources[m.node]...)
		if !slices.Equal(sources, m.assigned) {
			m.assigned = sources
			out = append(out, SourceAssignment{Node: m.node, Digest: digest, Sources: sources})
		}
	}
	return out
}

// shareIdleHolders divides the holders that serve no chain equally among the heads in members. It
// returns the holders by the ID of the head.
func (c *fetchChains) shareIdleHolders(members []*chainMember) map[string][]string {
	heads := slices.DeleteFunc(slices.Clone(members), func(m *chainMember) bool { return m.upstream == "" || c.heads[m.node] == nil })
	shares := map[string][]string{}
	idle, full := 0, 0
	for _, holder := range c.holders {
		if full == len(heads) {
			break
		}
		if len(c.successors[holder]) > 0 || c.needsRelay(holder) {
			continue
		}
		head := heads[idle%len(heads)]
		idle++
		if len(shares[head.node]) == maxSourcesPerFetch-1 || slices.Contains(head.failedSources, holder) {
			continue
		}
		shares[head.node] = append(shares[head.node], holder)
		if len(shares[head.node]) == maxSourcesPerFetch-1 {
			full++
		}
	}
	return shares
}
