package replication

import (
	"cmp"
	"maps"
	"slices"
)

// This file assigns download sources, so that a source sends content about once no matter how many
// nodes fetch that content.
//
// Nodes that fetch the same content form chains. The first node fetches from holders of the
// complete content, and every other node fetches from its predecessor. Nodes forward data
// unchanged, so a chain is as fast as a single hop.
//   - A new node joins the end of the shortest chain.
//   - A new chain starts at an unused holder, or when every chain has maxChainLength nodes.
//   - A slow node is moved to the end of a chain, at most once, so that it delays no other node.
//   - An outbound-only node is the last choice as a source, because a server must relay its data.
//   - A node that leaves is spliced out. A node that finishes keeps serving its successor.
//
// The chains are soft state that a new leader rebuilds from the next reports. The tracker handles
// only node IDs, not addresses or permissions.

const (
	maxChainLength = 32 // nodes per chain before a new chain starts
	// maxSourcesPerFetch is the maximum number of holders that one node fetches from concurrently.
	maxSourcesPerFetch = 8
	// A node is slow if its rate is below slowRateRatio times its predecessor's rate while it lags
	// by more than slowLagBytes. The lag shows that the predecessor is not the bottleneck.
	slowRateRatio = 0.5
	slowLagBytes  = 64 << 20

	graceReports = 3
)

// FetchReport is a node's progress report for one download.
type FetchReport struct {
	Node      string
	Digest    string   // identifies the content and the selected files; see chainKey
	DoneBytes int64    // bytes received so far
	Rate      float64  // recent download rate in bytes per second
	Sources   []string // IDs of the nodes currently sending to this node
	Failing   []string // IDs of the sources that are unreachable or sent corrupt data
}

// SourceAssignment lists the nodes from which Node should fetch the content with the given digest.
type SourceAssignment struct {
	Node    string
	Digest  string
	Sources []string // node IDs, all used concurrently; the order is not significant
}

// FetchTracker maintains the download chains for all content being fetched. The zero value is ready
// to use. A FetchTracker is not safe for concurrent use.
type FetchTracker struct {
	// IsOutboundOnly, if not nil, reports whether a node accepts no inbound connections.
	IsOutboundOnly func(node string) bool

	byDigest map[string]*fetchChains
}

// fetchChains holds the download chains for one content digest. Each member has at most one
// upstream node.
type fetchChains struct {
	members map[string]*chainMember
	holders []string // sorted IDs of the nodes that have the complete content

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

// RecordFetch applies a progress report and returns the source assignments that changed. holders
// lists the reachable nodes that have the complete content.
func (t *FetchTracker) RecordFetch(r FetchReport, holders []string) []SourceAssignment {
	if t.byDigest == nil {
		t.byDigest = map[string]*fetchChains{}
	}
	c := t.byDigest[r.Digest]
	if c == nil {
		c = &fetchChains{members: map[string]*chainMember{}, isOutboundOnly: t.IsOutboundOnly}
		t.byDigest[r.Digest] = c
	}
	oldHolders := c.holders
	c.setHolders(holders)
	m := c.members[r.Node]
	// Each node reports every second, so a report of mere progress must not examine the other nodes.
	if m.isServed() && len(r.Sources) > 0 && len(r.Failing) == 0 && slices.Equal(oldHolders, c.holders) {
		m.doneBytes = r.DoneBytes
		m.rate = r.Rate
		if !c.isSlow(m) {
			return nil
		}
	}
	if m == nil {
		m = &chainMember{node: r.Node, assigned: slices.Clone(r.Sources), graceReportsLeft: graceReports}
		if len(r.Sources) > 0 {
			m.upstream = r.Sources[0]
		}
		c.members[r.Node] = m
	}
	m.doneBytes, m.rate, m.graceReportsLeft = r.DoneBytes, r.Rate, max(m.graceReportsLeft-1, 0)
	if len(r.Sources) == 0 || len(r.Failing) > 0 {
		m.graceReportsLeft = 0
	}
	for _, node := range r.Failing {
		if !slices.Contains(m.failedSources, node) {
			m.failedSources = append(m.failedSources, node)
		}
	}
	c.assignUpstreams()
	c.demoteIfSlow(m)
	return c.changedAssignments(r.Digest)
}

// EndFetch records that a node completed or abandoned a download, and returns the source
// assignments that changed.
func (t *FetchTracker) EndFetch(node, digest string, complete bool) []SourceAssignment {
	c := t.byDigest[digest]
	if c == nil || c.members[node] == nil {
		return nil
	}
	if complete {
		delete(c.members, node)
		// The node keeps serving its successor, now as a holder.
		c.setHolders(append([]string{node}, c.holders...))
	} else {
		c.removeMember(node)
	}
	return t.reassignSources(digest, c)
}

// RemoveNode removes an unreachable node from all chains and returns the source assignments that
// changed.
func (t *FetchTracker) RemoveNode(node string) (out []SourceAssignment) {
	for _, digest := range slices.Sorted(maps.Keys(t.byDigest)) {
		c := t.byDigest[digest]
		c.holders = slices.DeleteFunc(slices.Clone(c.holders), func(h string) bool { return h == node })
		c.removeMember(node)
		out = append(out, t.reassignSources(digest, c)...)
	}
	return out
}

// AssignedSources returns the sources last assigned to a node for a digest, or nil.
func (t *FetchTracker) AssignedSources(node, digest string) []string {
	if c := t.byDigest[digest]; c != nil && c.members[node] != nil {
		return c.members[node].assigned
	}
	return nil
}

// reassignSources repairs the chains of a digest after a change and returns the assignments that
// changed. A digest without members is deleted.
func (t *FetchTracker) reassignSources(digest string, c *fetchChains) []SourceAssignment {
	if len(c.members) == 0 {
		delete(t.byDigest, digest)
		return nil
	}
	c.assignUpstreams()
	return c.changedAssignments(digest)
}

// setHolders sets the nodes that have the complete content, excluding nodes that are still
// fetching.
func (c *fetchChains) setHolders(nodes []string) {
	c.holders = slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return c.members[n] != nil })
	slices.Sort(c.holders)
	c.holders = slices.Compact(c.holders)
}

// removeMember removes a node from its chain and connects its successors to its upstream node.
func (c *fetchChains) removeMember(node string) {
	before := ""
	if m := c.members[node]; m != nil {
		before = m.upstream
	}
	delete(c.members, node)
	for _, m := range c.members { // unordered: each member is updated independently
		if m.upstream == node {
			m.upstream = before
		}
	}
}

// assignUpstreams picks an upstream node for every member that lacks a usable upstream, starting
// with the member that has the most data.
func (c *fetchChains) assignUpstreams() {
	var unassigned []*chainMember
	for _, m := range c.members { // unordered: sorted below
		if !c.canFetchFrom(m, m.upstream) && m.graceReportsLeft == 0 {
			m.upstream = ""
			unassigned = append(unassigned, m)
		}
	}
	slices.SortFunc(unassigned, func(a, b *chainMember) int {
		return cmp.Or(cmp.Compare(b.doneBytes, a.doneBytes), cmp.Compare(a.node, b.node))
	})
	for _, m := range unassigned {
		if m.upstream = c.pickUpstream(m); m.upstream == "" && len(m.failedSources) > 0 {
			m.failedSources, m.assigned = nil, nil // every source has failed, so retry all sources
			m.upstream = c.pickUpstream(m)
		}
	}
}

// canFetchFrom reports whether node is a usable upstream for m.
func (c *fetchChains) canFetchFrom(m *chainMember, node string) bool {
	_, holds := slices.BinarySearch(c.holders, node)
	return node != "" && !slices.Contains(m.failedSources, node) && (holds || c.members[node] != nil && c.leadsToHolder(node, m))
}

// leadsToHolder reports whether the upstream links from node reach a holder of the complete content
// without passing through the member without.
func (c *fetchChains) leadsToHolder(node string, without *chainMember) bool {
	for range len(c.members) + 1 {
		m := c.members[node]
		if m == nil {
			_, holds := slices.BinarySearch(c.holders, node)
			return holds
		}
		if m == without {
			return false
		}
		node = m.upstream
	}
	return false
}

// pickUpstream returns the best upstream node for m. In order of preference, that is an unused
// holder, the end of the shortest chain that is not full, or the holder with the fewest chains.
// Any node that accepts connections is preferred to an outbound-only node.
func (c *fetchChains) pickUpstream(m *chainMember) string {
	downstream := c.downstreamCounts()
	best, rank := "", [3]int{}
	consider := func(node string, r [3]int) {
		if c.needsRelay(node) {
			r[0] += 4 // after all four kinds of direct source
		}
		if c.canFetchFrom(m, node) && (best == "" || slices.Compare(r[:], rank[:]) < 0) {
			best, rank = node, r
		}
	}
	for _, h := range c.holders {
		if downstream[h] == 0 {
			consider(h, [3]int{0})
		}
		consider(h, [3]int{2, downstream[h]})
	}
	for _, node := range slices.Sorted(maps.Keys(c.members)) {
		other := c.members[node]
		depth := c.chainDepth(node)
		slow := 0
		if other.demoted {
			slow = 1 // avoid fetching from a node that was demoted as slow
		}
		if downstream[node] == 0 && depth < maxChainLength {
			consider(node, [3]int{1, slow, depth})
		} else {
			// Last resort: branch off the middle of a chain.
			consider(node, [3]int{3, downstream[node], depth})
		}
	}
	return best
}

func (c *fetchChains) needsRelay(node string) bool {
	return c.isOutboundOnly != nil && c.isOutboundOnly(node)
}

// downstreamCounts returns the number of members that fetch directly from each node.
func (c *fetchChains) downstreamCounts() map[string]int {
	out := map[string]int{}
	for _, m := range c.members { // unordered: counting does not depend on the order
		out[m.upstream]++
	}
	return out
}

// chainDepth returns the number of members from node to the start of its chain, including node.
func (c *fetchChains) chainDepth(node string) (n int) {
	for m := c.members[node]; m != nil && n <= len(c.members); m = c.members[m.upstream] {
		n++
	}
	return n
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
	if !c.isSlow(m) || c.downstreamCounts()[m.node] == 0 {
		return
	}
	m.demoted = true
	for _, other := range c.members { // unordered: each member is updated independently
		if other.upstream == m.node {
			other.upstream = m.upstream
		}
	}
	m.upstream = ""
	m.upstream = c.pickUpstream(m)
}

// changedAssignments records and returns a new assignment for each member whose sources changed.
func (c *fetchChains) changedAssignments(digest string) (out []SourceAssignment) {
	downstream := c.downstreamCounts()
	for _, node := range slices.Sorted(maps.Keys(c.members)) {
		m := c.members[node]
		if sources := c.sourcesFor(m, downstream); len(sources) > 0 && !slices.Equal(sources, m.assigned) {
			m.assigned = sources
			out = append(out, SourceAssignment{Node: node, Digest: digest, Sources: sources})
		}
	}
	return out
}

// sourcesFor returns a member's upstream node. The first member of a chain also gets an equal share
// of the holders that serve no chain.
func (c *fetchChains) sourcesFor(m *chainMember, downstream map[string]int) []string {
	if m.upstream == "" || m.graceReportsLeft > 0 {
		return nil
	}
	out := []string{m.upstream}
	if c.members[m.upstream] != nil {
		return out
	}
	var first []string
	for _, other := range c.members { // unordered: sorted below
		if other.upstream != "" && c.members[other.upstream] == nil {
			first = append(first, other.node)
		}
	}
	slices.Sort(first)
	own, idle := slices.Index(first, m.node), 0
	for _, h := range c.holders {
		if downstream[h] > 0 || c.needsRelay(h) {
			continue
		}
		if idle%len(first) == own && len(out) < maxSourcesPerFetch && !slices.Contains(m.failedSources, h) {
			out = append(out, h)
		}
		idle++
	}
	return out
}
