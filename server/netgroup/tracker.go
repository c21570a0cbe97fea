// Package netgroup divides the outbound-only nodes into network groups, whose members reach each other.
//
// A node joins a group if it exchanges probes in both directions with the group's representatives,
// which are the two members that have been connected longest. Labels and addresses only select the
// groups to try. Each node runs one round per CheckInterval, and a round has a bounded number of probes,
// so the probes grow linearly with the nodes. The price is an assumption: two nodes that reach the
// representatives also reach each other.
//
// A node moves only to a group that is at least as large as its own. Groups on one network therefore
// merge, and no node moves back and forth.
//
// The package is pure. A Tracker holds only connected nodes, and lives for one leader term. The caller
// stores each node's group.
package netgroup

import (
	"slices"
	"time"
)

const (
	// CheckInterval is the time between the rounds of one node.
	CheckInterval = time.Minute
	// MaxProbes limits the probes in flight, and therefore the messages that are queued for one agent.
	MaxProbes = 128

	probeTimeout     = 10 * time.Second // longer than an agent's own timeout
	maxSkippedRounds = 3                // rounds without a search after repeated searches have failed
)

// Member describes an outbound-only node.
type Member struct {
	ID         string
	Addr       string // host:port of the agent
	PublicHost string // source address of the agent's session; may be empty
	Zone       string // may be empty
}

// Probe is a connection that the agent of node From must try.
type Probe struct {
	ID   uint64
	From string
	To   Member
}

// Output is the work for the caller of Advance.
type Output struct {
	Probes []Probe
	Moved  []string // IDs of the nodes whose group has changed
}

type node struct {
	Member
	hints     hints
	group     *group // nil until the node's first round
	round     *round // nil between rounds
	isRemoved bool

	failedSearches int // since the node last moved
	roundsToSkip   int // rounds until the next search
	cursor         int // position in Tracker.all at which the next search continues
}

// timer is an entry of a queue whose entries all have the same delay, so the queue is sorted by time.
type timer struct {
	at    time.Duration
	node  *node
	probe uint64
}

// Tracker decides the groups. It is not safe for concurrent use.
type Tracker struct {
	newGroupID func(founder string) string
	now        time.Duration
	nodes      map[string]*node
	groupIndex

	added     []*node // nodes that wait for their first round
	idle      []timer // the next rounds of the other nodes
	deadlines []timer
	inFlight  map[uint64]*node // the node whose round has sent each probe
	lastProbe uint64
	output    Output
}

// NewTracker returns a Tracker without nodes. newGroupID returns an ID that no group has had before.
func NewTracker(newGroupID func(founder string) string) *Tracker {
	return &Tracker{newGroupID: newGroupID, nodes: map[string]*node{}, groupIndex: newGroupIndex(), inFlight: map[uint64]*node{}}
}

// Add adds a connected node, or updates the node. A new node starts in storedGroup, unless that ID is
// empty, and its first round verifies the membership.
func (t *Tracker) Add(m Member, storedGroup string) {
	if old := t.nodes[m.ID]; old != nil && old.Member == m {
		return
	}
	t.Remove(m.ID)
	n := &node{Member: m, hints: hintsOf(m)}
	t.nodes[m.ID] = n
	t.added = append(t.added, n)
	if storedGroup != "" {
		t.join(n, storedGroup)
	}
}

// Remove removes a node. The next member of its group becomes a representative.
func (t *Tracker) Remove(id string) {
	n := t.nodes[id]
	if n == nil {
		return
	}
	delete(t.nodes, id)
	n.isRemoved = true
	t.leave(n)
	if n.round != nil {
		delete(t.inFlight, n.round.probe.ID)
	}
	t.added = slices.DeleteFunc(t.added, func(other *node) bool { return other == n })
}

// Group returns the ID of a node's group, or "" if the node has none.
func (t *Tracker) Group(id string) string {
	if n := t.nodes[id]; n != nil && n.group != nil {
		return n.group.id
	}
	return ""
}

// HandleResult records the result of a probe, as reported by the agent of node from.
func (t *Tracker) HandleResult(from string, id uint64, reached bool, now time.Duration) {
	n := t.inFlight[id]
	if n == nil || n.round.probe.From != from {
		return
	}
	t.now = now
	delete(t.inFlight, id)
	t.continueCheck(n, reached)
}

// Advance starts the rounds that are due, and returns the work since the previous call.
func (t *Tracker) Advance(now time.Duration) Output {
	t.now = now
	t.expireProbes()
	for len(t.inFlight) < MaxProbes {
		n := t.takeDueNode()
		if n == nil {
			break
		}
		t.startRound(n)
	}
	output := t.output
	t.output = Output{}
	return output
}

// NextWakeup returns the time at which Advance has work without a new event, or 0 if there is none.
func (t *Tracker) NextWakeup() time.Duration {
	var at time.Duration
	if len(t.idle) > 0 && len(t.inFlight) < MaxProbes {
		at = t.idle[0].at
	}
	if len(t.deadlines) > 0 && (at == 0 || t.deadlines[0].at < at) {
		at = t.deadlines[0].at
	}
	return at
}

// expireProbes abandons the checks whose agents have not reported. A missing report is no evidence
// about the network, so the node keeps its group.
func (t *Tracker) expireProbes() {
	for len(t.deadlines) > 0 {
		first := t.deadlines[0]
		n := t.inFlight[first.probe]
		if n != nil && first.at > t.now {
			return
		}
		t.deadlines = t.deadlines[1:]
		if n != nil {
			delete(t.inFlight, first.probe)
			t.search(n)
		}
	}
}

func (t *Tracker) takeDueNode() *node {
	if len(t.added) > 0 {
		n := t.added[0]
		t.added = t.added[1:]
		return n
	}
	for len(t.idle) > 0 && t.idle[0].at <= t.now {
		n := t.idle[0].node
		t.idle = t.idle[1:]
		if !n.isRemoved {
			return n
		}
	}
	return nil
}
