package fairshare

import (
	"cmp"
	"container/heap"
	"slices"
)

// PendingJob describes a pending job for NewJobOrder.
type PendingJob struct {
	Leaf     int // from QueueTree.LeafIndex
	User     string
	Priority int32 // higher first
	Nice     int32 // lower first, within a priority
	Demand   Demand
}

// JobOrder yields pending jobs in fair-share order. Create a JobOrder with QueueTree.NewJobOrder.
//
// Higher priority goes first, and then the lower nice value. Among the jobs that are equal in both,
// the order descends the tree and selects at each
// level the queue or user with the lowest weighted share, counting the next job. Queues within
// their guarantee go before other queues. The input order breaks ties.
//
// One step costs O(depth * log(children per node)).
type JobOrder struct {
	tree  *QueueTree
	items []PendingJob
	bands []priorityBand // by priority, descending
	// The remaining fields describe the current priority band and are keyed by tree node.
	pendingByUser map[int][]queuedJob  // each user's items, next first
	siblings      map[int]*siblingHeap // each inner node's children with pending items
	entries       map[int]*childEntry  // each node's entry in the parent's heap
}

type bandKey struct{ priority, nice int32 }

type priorityBand struct {
	bandKey
	items []int32
}

type queuedJob struct {
	item   int32
	demand []int64
}

// NewJobOrder returns an iterator over items. Items with the same priority, leaf and user keep
// their input order.
func (t *QueueTree) NewJobOrder(items []PendingJob) *JobOrder {
	o := &JobOrder{tree: t, items: items, siblings: map[int]*siblingHeap{}}
	at := map[bandKey]int{}
	for i := range items {
		p := bandKey{items[i].Priority, items[i].Nice}
		b, known := at[p]
		if !known {
			b = len(o.bands)
			at[p] = b
			o.bands = append(o.bands, priorityBand{bandKey: p})
		}
		o.bands[b].items = append(o.bands[b].items, int32(i))
	}
	slices.SortFunc(o.bands, func(a, b priorityBand) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.nice, b.nice))
	})
	return o
}

// Next returns the index of the next item. ok is false if no items remain. If the caller places the
// item, the caller must call RecordPlacement before calling Next again.
func (o *JobOrder) Next() (i int, ok bool) {
	for o.siblings[0] == nil || o.siblings[0].Len() == 0 {
		if !o.loadNextBand() {
			return 0, false
		}
	}
	user := o.nextUserBelow(0)
	list := o.pendingByUser[user]
	o.pendingByUser[user] = list[1:]
	o.updateHeaps(user)
	return int(list[0].item), true
}

// RecordPlacement charges d for item i, which must have the priority of the item that Next returned
// last, if any. d is the actual allocation, which may differ from the item's Demand.
func (o *JobOrder) RecordPlacement(i int, d Demand) {
	it := &o.items[i]
	user := o.tree.userNode(it.Leaf, it.User)
	o.tree.adjustUserUsage(user, o.tree.resourceVector(d), 1)
	o.updateHeaps(user)
}

// loadNextBand distributes the items of the next priority band over the tree. It returns false if
// no band remains.
func (o *JobOrder) loadNextBand() bool {
	if len(o.bands) == 0 {
		return false
	}
	o.pendingByUser, o.siblings, o.entries = map[int][]queuedJob{}, map[int]*siblingHeap{}, map[int]*childEntry{}
	var users []int
	for _, i := range o.bands[0].items {
		it := &o.items[i]
		user := o.tree.userNode(it.Leaf, it.User)
		if len(o.pendingByUser[user]) == 0 {
			users = append(users, user)
		}
		o.pendingByUser[user] = append(o.pendingByUser[user], queuedJob{item: i, demand: o.tree.resourceVector(it.Demand)})
	}
	for _, user := range users {
		o.updateHeaps(user)
	}
	o.bands = o.bands[1:]
	return true
}

// nextUserBelow returns the user node in the subtree of at whose next item goes first.
func (o *JobOrder) nextUserBelow(at int) int {
	for !o.tree.nodes[at].isUser {
		at = (*o.siblings[at])[0].node
	}
	return at
}

// updateHeaps repositions a user and all ancestor queues in their sibling heaps, after the user's
// usage or next item has changed. Nodes without pending jobs are removed.
func (o *JobOrder) updateHeaps(user int) {
	for at := user; at != 0; at = o.tree.nodes[at].parent {
		parent := o.tree.nodes[at].parent
		s := o.siblings[parent]
		if s == nil {
			s = &siblingHeap{}
			o.siblings[parent] = s
		}
		e := o.entries[at]
		if !o.hasPendingJobs(at) {
			if e != nil {
				heap.Remove(s, e.heapIndex)
				delete(o.entries, at)
			}
			continue
		}
		first := o.pendingByUser[o.nextUserBelow(at)][0]
		k := o.tree.sortKey(at, first.demand)
		k.item = first.item
		if e == nil {
			e = &childEntry{node: at, key: k}
			o.entries[at] = e
			heap.Push(s, e)
			continue
		}
		e.key = k
		heap.Fix(s, e.heapIndex)
	}
}

func (o *JobOrder) hasPendingJobs(at int) bool {
	if o.tree.nodes[at].isUser {
		return len(o.pendingByUser[at]) > 0
	}
	return o.siblings[at] != nil && o.siblings[at].Len() > 0
}

// siblingHeap holds the children of a node that have pending jobs. It implements heap.Interface.
type siblingHeap []*childEntry

type childEntry struct {
	node, heapIndex int
	key             siblingSortKey
}

func (s siblingHeap) Len() int { return len(s) }

func (s siblingHeap) Less(i, j int) bool { return s[i].key.less(s[j].key) }

func (s siblingHeap) Swap(i, j int) {
	s[i], s[j] = s[j], s[i]
	s[i].heapIndex, s[j].heapIndex = i, j
}

// Push implements heap.Interface.
func (s *siblingHeap) Push(x any) {
	e := x.(*childEntry)
	e.heapIndex = len(*s)
	*s = append(*s, e)
}

// Pop implements heap.Interface.
func (s *siblingHeap) Pop() any {
	last := (*s)[len(*s)-1]
	*s = (*s)[:len(*s)-1]
	return last
}

// siblingSortKey orders siblings: within the guarantee first, then by ascending share, then by the
// index of the next item.
type siblingSortKey struct {
	overGuarantee bool
	share         float64
	item          int32
}

func (k siblingSortKey) less(other siblingSortKey) bool {
	if k.overGuarantee != other.overGuarantee {
		return !k.overGuarantee
	}
	if k.share != other.share {
		return k.share < other.share
	}
	return k.item < other.item
}

func (t *QueueTree) sortKey(at int, v []int64) siblingSortKey {
	n := &t.nodes[at]
	return siblingSortKey{overGuarantee: n.isUser || !t.isWithinNominal(at, v), share: (t.dominantShare(at, v) + n.past) / n.weight}
}

// dominantShare returns the largest fraction of any cluster resource that node at would use with v
// added to its usage.
func (t *QueueTree) dominantShare(at int, v []int64) float64 {
	share := 0.0
	for r, have := range t.capacity {
		if have > 0 {
			share = max(share, float64(t.nodes[at].used[r]+v[r])/float64(have))
		}
	}
	return share
}

// CurrentAndPastShare returns a queue's current dominant share of the cluster, from 0 to 1, and the
// past usage passed to NewQueueTree.
func (t *QueueTree) CurrentAndPastShare(leaf int) (now, past float64) {
	return t.dominantShare(leaf, make([]int64, len(t.resources))), t.nodes[leaf].past
}

// Allocated returns the amount of a resource that is charged to a queue and its descendants.
// QuotaLimit lists the units.
func (t *QueueTree) Allocated(leaf int, resource string) int64 {
	if r := slices.Index(t.resources, resource); r >= 0 {
		return t.nodes[leaf].used[r]
	}
	return 0
}

// RunningJobs returns the number of attempts that are charged to a queue and its descendants.
func (t *QueueTree) RunningJobs(leaf int) int32 { return t.nodes[leaf].running }
