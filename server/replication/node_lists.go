package replication

import (
	"slices"

	"llmos/fsm/state"
)

// nodeLists holds the nodes that can take part in replication, sorted by ID. The lists are built when a
// plan first needs them after a change to a node.
type nodeLists struct {
	sources   []string // ready nodes with a live session
	departing []string // subset of sources whose hosts are about to shut down
	targets   map[contentClass]targetList
}

// contentClass holds the properties of content that decide which nodes may store the content.
type contentClass struct {
	queue     string
	isVersion bool
	// Only current agents record the description of a tree, and encode its differences as their peers do.
	isTree bool
}

// targetList holds the connected or awaited nodes that may store a class of content. Only replicas on these nodes count.
type targetList struct {
	ids       []string
	multiRack bool // the nodes span more than one rack
}

func (t *nodeTable) currentLists() *nodeLists {
	if t.lists != nil {
		return t.lists
	}
	t.lists = &nodeLists{targets: map[contentClass]targetList{}}
	t.lists.sources = t.filter(t.sortedIDs, (*node).isSource)
	if len(t.departing) > 0 {
		t.lists.departing = t.filter(t.lists.sources, func(n *node) bool { return n.record.Drain != nil && n.record.Departure != nil })
	}
	return t.lists
}

func (t *nodeTable) filter(ids []string, keep func(*node) bool) []string {
	kept := make([]string, 0, len(ids))
	for _, id := range ids {
		if keep(t.byID[id]) {
			kept = append(kept, id)
		}
	}
	return kept
}

// targetsFor returns the targets of a class of content. If no node allows the queue of an artifact, the
// nodes whose queues can read the artifact become its targets.
func (t *nodeTable) targetsFor(class contentClass) targetList {
	if t.limited == 0 {
		class.queue = "" // all queues share one list
	}
	lists := t.currentLists()
	list, known := lists.targets[class]
	if known {
		return list
	}
	list.ids = t.filter(t.sortedIDs, class.canBeStoredOn)
	if len(list.ids) == 0 && class.isVersion {
		list.ids = t.filter(t.sortedIDs, func(n *node) bool {
			return class.isAcceptedBy(n) && state.NodeCanReadArtifactsOf(n.record, class.queue)
		})
	}
	list.multiRack = slices.ContainsFunc(list.ids, func(id string) bool { return rackOf(t.record(id)) != rackOf(t.record(list.ids[0])) })
	lists.targets[class] = list
	return list
}

// isAcceptedBy reports whether a node is in service for the content, regardless of queues.
func (c contentClass) isAcceptedBy(n *node) bool {
	if !n.isConnected() && !n.isAwaited() {
		return false
	}
	if n.source == nil || c.isTree && !n.record.CheckpointTrees {
		return false
	}
	return n.record.Drain == nil || c.isVersion && n.isFinishing
}

// canBeStoredOn reports whether a node is a target of the content.
func (c contentClass) canBeStoredOn(n *node) bool {
	return c.isAcceptedBy(n) && state.NodeAllowsQueue(n.record, c.queue)
}

// hasCopiesInService reports whether the holders include targets on wanted machines. It needs no list.
func (t *nodeTable) hasCopiesInService(class contentClass, holders []string, wanted int) bool {
	counts := func(id string) bool { return class.canBeStoredOn(t.get(id)) }
	return countMachines(holders, wanted, counts, t.record) >= wanted
}
