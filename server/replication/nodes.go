package replication

import (
	"maps"
	"math"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// node is the planner's view of a node. A nil node is one that is neither in the state nor connected.
type node struct {
	record    *pb.Node             // nil if the state lacks the node
	source    *pb.CheckpointSource // nil unless the node is ready
	connected bool
	// If not 0, the node has no session but is expected back until this time; see reconnectTimeout.
	awaitedUntil time.Duration
	// The node is departing, and its tasks have not ended. It counts as in service for artifacts. A
	// node fetches one replica at a time, so a large artifact would delay the tasks' last checkpoints.
	isFinishing bool
	versions    []nodeCopy // see Planner.versionCopies; nil after a change
}

func (n *node) isConnected() bool { return n != nil && n.connected }

func (n *node) isAwaited() bool { return n != nil && n.awaitedUntil != 0 }

// isSource reports whether the node can send its copies.
func (n *node) isSource() bool { return n.isConnected() && n.source != nil }

// nodeTable holds the nodes, and the indexes from nodes to plans.
type nodeTable struct {
	byID      map[string]*node
	sortedIDs []string
	inService int             // number of nodes that are ready and not drained
	limited   int             // number of nodes that are limited to queues
	departing map[string]bool // IDs of the nodes whose hosts are about to shut down
	lists     *nodeLists      // nil after a change

	fetches  map[string]map[stored.Key]stored.Ref // by node ID
	fetchers map[stored.Key][]string              // the inverse of fetches
	jobs     map[string][]string                  // sorted IDs of the jobs whose gangs or spares use a node

	changedDepartures queue[string]
	waits             []wait // in the order of their ends; includes waits for nodes that have returned
}

func newNodeTable() nodeTable {
	return nodeTable{
		byID:      map[string]*node{},
		departing: map[string]bool{},
		fetches:   map[string]map[stored.Key]stored.Ref{},
		fetchers:  map[stored.Key][]string{},
		jobs:      map[string][]string{},
	}
}

func (t *nodeTable) get(id string) *node { return t.byID[id] }

// record returns the state's record of a node, or nil. It is faster than State.Node.
func (t *nodeTable) record(id string) *pb.Node {
	if n := t.byID[id]; n != nil {
		return n.record
	}
	return nil
}

func (t *nodeTable) getOrAdd(id string) *node {
	if t.byID[id] == nil {
		t.byID[id] = &node{}
		t.sortedIDs = insertSorted(t.sortedIDs, id)
	}
	return t.byID[id]
}

func (t *nodeTable) removeIfUnused(id string) {
	if n := t.byID[id]; n.record == nil && !n.connected {
		delete(t.byID, id)
		t.sortedIDs = deleteSorted(t.sortedIDs, id)
	}
}

func (t *nodeTable) setConnected(id string, connected bool) {
	n := t.getOrAdd(id)
	n.connected = connected
	n.awaitedUntil = 0
	n.versions = nil
	t.lists = nil
	t.removeIfUnused(id)
}

// reconnectTimeout is how long a ready node without a session remains a target, as after a leader change or
// an agent's restart. Its copies need no replacement yet, and new copies do not crowd onto the nodes that
// connect first. A failed node normally becomes unreachable sooner, but not while the cluster is paused.
const reconnectTimeout = 15 * time.Second

// A wait is the time until which a node is awaited.
type wait struct {
	node  string
	until time.Duration
}

// await starts to wait for a node that has no session.
func (t *nodeTable) await(id string, now time.Duration) {
	if n := t.byID[id]; n != nil {
		n.awaitedUntil = now + reconnectTimeout
		t.waits = append(t.waits, wait{id, n.awaitedUntil})
	}
}

// nextWaitEnd returns the end of the first wait, or 0.
func (t *nodeTable) nextWaitEnd() time.Duration {
	if len(t.waits) == 0 {
		return 0
	}
	return t.waits[0].until
}

// endWaits returns the nodes that have not returned in time.
func (t *nodeTable) endWaits(now time.Duration) (ids []string) {
	for ; len(t.waits) > 0 && t.waits[0].until <= now; t.waits = t.waits[1:] {
		w := t.waits[0]
		if n := t.byID[w.node]; n != nil && n.awaitedUntil == w.until {
			n.awaitedUntil = 0
			t.lists = nil
			ids = append(ids, w.node)
		}
	}
	return ids
}

// nodeChange describes the effect of a change to a node.
type nodeChange struct {
	affectsPlans bool
	hasMoreSpace bool
	// The node's copies now count differently for the other holders, or have another address.
	affectsOtherHolders bool
}

// setRecord updates a node from its record in st, which is nil for a removed node.
func (t *nodeTable) setRecord(id string, record *pb.Node, st *state.State) nodeChange {
	n := t.getOrAdd(id)
	old := *n
	n.record = record
	n.isFinishing = record.GetDeparture() != nil && st.LiveTaskCount(id) > 0
	if record.GetState() != pb.NodeState_NODE_STATE_READY {
		n.source = nil
	} else if n.source == nil || n.source.Addr != record.Addr {
		n.source = &pb.CheckpointSource{NodeId: id, Addr: record.Addr}
	}
	setMember(t.departing, id, record.GetDeparture() != nil)
	hadNodeInService := t.inService > 0
	t.count(old.record, -1)
	t.count(record, 1)
	if hadNodeInService != (t.inService > 0) {
		for _, other := range slices.Sorted(maps.Keys(t.departing)) {
			t.markDeparture(other)
		}
	}
	t.removeIfUnused(id)

	var change nodeChange
	change.hasMoreSpace = lacksSpace(old.record, math.MaxInt64) && !lacksSpace(record, old.record.LocalData.SpareDiskBytes+1)
	change.affectsOtherHolders = old.source != n.source || state.IsNodeInService(old.record) != state.IsNodeInService(record)
	change.affectsPlans = old.isFinishing != n.isFinishing || !isSameForPlans(old.record, record)
	if change.affectsPlans {
		t.lists = nil
	}
	return change
}

func (t *nodeTable) count(record *pb.Node, delta int) {
	if state.IsNodeInService(record) {
		t.inService += delta
	}
	if len(record.GetQueues()) > 0 {
		t.limited += delta
	}
}

// planFacts holds the fields of a node's record that plans read, except for its queues and labels.
type planFacts struct {
	state          pb.NodeState
	isDrained      bool
	isDeparting    bool
	machine        string
	isOutboundOnly bool
	hasFullDisk    bool
	storesTrees    bool
	restoreSupport pb.RestoreSupport
}

func planFactsOf(n *pb.Node) planFacts {
	return planFacts{
		state:          n.GetState(),
		isDrained:      n.GetDrain() != nil,
		isDeparting:    n.GetDeparture() != nil,
		machine:        n.GetBootId(),
		isOutboundOnly: n.GetUnreached() != "",
		hasFullDisk:    HasFullDisk(n),
		storesTrees:    n.GetCheckpointTrees(),
		restoreSupport: n.GetRestoreSupport(),
	}
}

func isSameForPlans(a, b *pb.Node) bool {
	return planFactsOf(a) == planFactsOf(b) && slices.Equal(a.GetQueues(), b.GetQueues()) && maps.Equal(a.GetLabels(), b.GetLabels())
}

func rackOf(n *pb.Node) string { return n.GetLabels()["rack"] }

// markDeparture records that the removal loss of a node may have changed, if the node is departing.
func (t *nodeTable) markDeparture(id string) {
	if t.departing[id] && t.get(id).isConnected() {
		t.changedDepartures.push(id)
	}
}

func (t *nodeTable) addFetch(f fetch) {
	if t.fetches[f.node] == nil {
		t.fetches[f.node] = map[stored.Key]stored.Ref{}
	}
	t.fetches[f.node][f.ref.Key] = f.ref
	t.fetchers[f.ref.Key] = insertSorted(t.fetchers[f.ref.Key], f.node)
}

func (t *nodeTable) removeFetch(f fetch) {
	delete(t.fetches[f.node], f.ref.Key)
	if len(t.fetches[f.node]) == 0 {
		delete(t.fetches, f.node)
	}
	deleteFromList(t.fetchers, f.ref.Key, f.node)
}

// replaceJobNodes replaces the sorted list of the nodes that a job uses.
func (t *nodeTable) replaceJobNodes(jobID string, old, next []string) {
	if slices.Equal(old, next) {
		return
	}
	for _, id := range old {
		deleteFromList(t.jobs, id, jobID)
	}
	for _, id := range next {
		t.jobs[id] = insertSorted(t.jobs[id], jobID)
	}
}

func insertSorted(ids []string, id string) []string {
	at, found := slices.BinarySearch(ids, id)
	if found {
		return ids
	}
	return slices.Insert(ids, at, id)
}

func deleteSorted(ids []string, id string) []string {
	at, found := slices.BinarySearch(ids, id)
	if !found {
		return ids
	}
	return slices.Delete(ids, at, at+1)
}

// deleteFromList removes id from the sorted list of key, and deletes a list that becomes empty.
func deleteFromList[K comparable](lists map[K][]string, key K, id string) {
	lists[key] = deleteSorted(lists[key], id)
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}
