package replication

import (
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
//   - A node that can reach no other source swaps places with its successors.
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

// RecordFetch applies a progress report and returns the source assignments that changed. holders
// lists the reachable nodes that have the complete content.
func (t *FetchTracker) RecordFetch(r FetchReport, holders []string) []SourceAssignment {
	if t.byDigest == nil {
		t.byDigest = map[string]*fetchChains{}
	}
	c := t.byDigest[r.Digest]
	if c == nil {
		c = newFetchChains(t.IsOutboundOnly)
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
		c.addMember(m)
		if len(r.Sources) > 0 {
			c.setUpstream(m, r.Sources[0])
		}
	}
	c.touched = append(c.touched, m)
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
		c.deleteMember(c.members[node])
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
