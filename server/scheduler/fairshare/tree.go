// Package fairshare implements the queue tree of a scheduling pass. It tracks usage, checks
// quotas, orders pending jobs and decides from which queues lent capacity can be reclaimed.
//
// Quotas are hierarchical, with borrowing and lending limits as in Kueue (KEP 79), except that a
// parent's quota bounds the sum of its children's quotas instead of adding to it. Jobs are ordered
// by dominant resource fairness (Ghodsi et al., NSDI 2011) at each level of the tree, using current
// usage plus past usage that the caller has decayed. The users of a leaf queue share it equally.
//
// The package is pure and keeps no state between passes.
package fairshare

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
)

// Queue is a node of the queue tree.
type Queue struct {
	Name           string // unique path
	Parent         string // empty for a top-level queue
	Weight         float64
	Limits         []QuotaLimit
	MaxRunning     int32 // maximum running jobs; 0 means no limit
	MaxUserRunning int32 // maximum running jobs per user; 0 means no limit
	MaxUserShare   int64 // maximum devices per user, in thousandths; 0 means no limit
}

// QuotaLimit limits one resource of a queue and its descendants. The resources are "gpu" and
// "gpu:<model>" in thousandths of a device, "cpu" in millicores and "memory" in bytes.
type QuotaLimit struct {
	Resource string
	Nominal  int64 // guaranteed amount
	Borrow   int64 // maximum borrowed above Nominal; negative means no limit
	Lend     int64 // maximum of unused Nominal lent to other queues; negative means all
}

// PastUsage is the decayed past usage of a user in a queue. Fraction is relative to the capacity of
// the whole cluster over the same period, from 0 to 1.
type PastUsage struct {
	Queue, User string
	Fraction    float64
}

// Demand is the resources that a gang requests or uses, summed over all tasks.
type Demand struct {
	Share  int64 // thousandths of a device
	CPU    int64 // millicores
	Memory int64 // bytes
	Models []ModelShare
}

// ModelShare is the part of Demand.Share that is known to be on devices of one model.
type ModelShare struct {
	Model string
	Share int64 // thousandths of a device
}

// UsesSameResources reports whether d and other include the same resources and models, regardless
// of the amounts.
func (d *Demand) UsesSameResources(other Demand) bool {
	return (d.Share > 0) == (other.Share > 0) && (d.CPU > 0) == (other.CPU > 0) && (d.Memory > 0) == (other.Memory > 0) &&
		slices.EqualFunc(d.Models, other.Models, func(a, b ModelShare) bool { return a.Model == b.Model })
}

// unlimited is the cap of a resource without a borrowing limit.
const unlimited = int64(1) << 62

// QueueTree is the hierarchy of queues with their usage. Create a QueueTree with NewQueueTree. A
// QueueTree is not safe for concurrent use.
type QueueTree struct {
	resources []string   // resource names; always starts with gpu, cpu and memory
	capacity  []int64    // cluster capacity, by resource
	promised  []int64    // charged but not yet allocated, by resource; see AdjustPromised
	nodes     []treeNode // parents before children; the root has index 0
	leaves    map[string]int
	users     map[userKey]int // node index, by leaf and user name
	past      map[userKey]float64
	hasLimits bool // some queue has a quota or another limit
}

// Indexes of the resources that every tree tracks.
const (
	resourceGPU = iota
	resourceCPU
	resourceMemory
)

type userKey struct {
	leaf int
	user string
}

// treeNode is a queue, a user of a leaf queue, or the root.
type treeNode struct {
	name     string
	parent   int
	children []int // child queues; not set on the root
	depth    int
	weight   float64
	past     float64
	running  int32
	used     []int64 // usage of the subtree, by resource
	counted  []int64 // usage charged to this queue, by resource; each child is charged at least its reserved quota
	limited  []bool  // by resource; if false, nominal, cap and reserved are unused
	nominal  []int64
	cap      []int64 // nominal plus the borrowing limit
	reserved []int64 // the part of nominal that is never lent
	queue    Queue
	isUser   bool

	modelQuotas []int // limited GPU models, except those that another limited model includes
}

// NewQueueTree builds a tree without usage. capacity is the cluster's total, and a resource with
// zero capacity is unlimited at the root.
//
// The queues are assumed to be validated, so errors are tolerated. An unknown parent or a cycle is
// resolved by attaching a queue to the root, and a weight below 1 counts as 1.
func NewQueueTree(queues []Queue, past []PastUsage, capacity Demand) *QueueTree {
	t := &QueueTree{resources: []string{"gpu", "cpu", "memory"}, leaves: map[string]int{},
		users: map[userKey]int{}, past: map[userKey]float64{}}
	for i := range queues {
		for _, l := range queues[i].Limits {
			if !slices.Contains(t.resources, l.Resource) {
				t.resources = append(t.resources, l.Resource)
			}
		}
	}
	slices.Sort(t.resources[resourceMemory+1:])
	t.nodes = append(t.nodes, t.newNode("", 0, 0, 1))
	t.capacity, t.promised = t.resourceVector(capacity), make([]int64, len(t.resources))
	root := &t.nodes[0]
	for r, have := range t.capacity {
		root.limited[r], root.nominal[r], root.cap[r] = have > 0, have, have
	}
	for _, q := range sortParentsFirst(queues) {
		t.addQueue(q)
	}
	for _, p := range past {
		t.addPastUsage(p)
	}
	return t
}

// HasLimits reports whether any queue has a quota or another limit. Without limits, admission does
// not depend on the queue or user.
func (t *QueueTree) HasLimits() bool { return t.hasLimits }

func (t *QueueTree) newNode(name string, parent, depth int, weight float64) treeNode {
	n := len(t.resources)
	return treeNode{name: name, parent: parent, depth: depth, weight: max(1, weight), used: make([]int64, n),
		counted: make([]int64, n), limited: make([]bool, n), nominal: make([]int64, n), cap: make([]int64, n), reserved: make([]int64, n)}
}

// sortParentsFirst returns the queues sorted by depth and then by name, so that parents precede
// children. Queues in a cycle come last.
func sortParentsFirst(queues []Queue) []Queue {
	parents := map[string]string{}
	for i := range queues {
		parents[queues[i].Name] = queues[i].Parent
	}
	depth := func(name string) int {
		d := 0
		for d <= len(queues) {
			parent, known := parents[name]
			if !known || parent == "" {
				break
			}
			name = parent
			d++
		}
		return d
	}
	ordered := slices.Clone(queues)
	slices.SortStableFunc(ordered, func(a, b Queue) int {
		return cmp.Or(cmp.Compare(depth(a.Name), depth(b.Name)), strings.Compare(a.Name, b.Name))
	})
	return ordered
}

func (t *QueueTree) addQueue(q Queue) {
	parent, known := t.leaves[q.Parent]
	if !known || q.Parent == "" {
		parent = 0
	}
	n := t.newNode(q.Name, parent, t.nodes[parent].depth+1, q.Weight)
	n.queue = q
	t.hasLimits = t.hasLimits || len(q.Limits) > 0 || q.MaxRunning > 0 || q.MaxUserRunning > 0 || q.MaxUserShare > 0
	for _, l := range q.Limits {
		r := slices.Index(t.resources, l.Resource)
		n.limited[r], n.nominal[r], n.cap[r] = true, l.Nominal, unlimited
		if r > resourceMemory && !q.hasWiderModelQuota(l.Resource) {
			n.modelQuotas = append(n.modelQuotas, r)
		}
		if l.Borrow >= 0 {
			n.cap[r] = l.Nominal + l.Borrow
		}
		if l.Lend >= 0 {
			n.reserved[r] = max(0, l.Nominal-l.Lend)
		}
	}
	at := len(t.nodes)
	t.leaves[q.Name] = at
	if parent != 0 {
		t.nodes[parent].children = append(t.nodes[parent].children, at)
	}
	t.nodes = append(t.nodes, n)
	for r, reserved := range n.reserved {
		t.propagateUsage(parent, r, reserved)
	}
}

// hasWiderModelQuota reports whether another quota of the queue includes the given model resource,
// as "gpu:H100" includes "gpu:H100-80GB".
func (q *Queue) hasWiderModelQuota(resource string) bool {
	model := strings.TrimPrefix(resource, "gpu:")
	return slices.ContainsFunc(q.Limits, func(l QuotaLimit) bool {
		wider, isModel := strings.CutPrefix(l.Resource, "gpu:")
		return isModel && len(wider) < len(model) && taskconventions.GPUModelMatches(wider, model)
	})
}

// propagateUsage adds delta to counted[r] of node at, and propagates the resulting change to the
// ancestors.
func (t *QueueTree) propagateUsage(at, r int, delta int64) {
	for delta != 0 {
		n := &t.nodes[at]
		before := max(n.counted[r], n.reserved[r])
		n.counted[r] += delta
		if at == 0 {
			return
		}
		delta = max(n.counted[r], n.reserved[r]) - before
		at = n.parent
	}
}

// addPastUsage adds past usage to the user, the user's queue and all ancestor queues.
func (t *QueueTree) addPastUsage(p PastUsage) {
	leaf := t.LeafIndex(p.Queue)
	t.past[userKey{leaf, p.User}] += p.Fraction
	for at := leaf; at != 0; at = t.nodes[at].parent {
		t.nodes[at].past += p.Fraction
	}
}

// LeafIndex returns the node index of the named queue. All unknown names map to one shared
// top-level queue with weight 1 and no limits.
func (t *QueueTree) LeafIndex(name string) int {
	if at, known := t.leaves[name]; known {
		return at
	}
	const unknownQueue = "" // not a valid queue name
	at, known := t.leaves[unknownQueue]
	if !known {
		at = len(t.nodes)
		t.leaves[unknownQueue] = at
		t.nodes = append(t.nodes, t.newNode(unknownQueue, 0, 1, 1))
	}
	return at
}

// userNode returns the index of the user's node under leaf, creating the node if necessary.
func (t *QueueTree) userNode(leaf int, user string) int {
	key := userKey{leaf, user}
	at, known := t.users[key]
	if !known {
		at = len(t.nodes)
		t.users[key] = at
		n := t.newNode(user, leaf, t.nodes[leaf].depth+1, 1)
		n.isUser, n.past = true, t.past[key]
		t.nodes = append(t.nodes, n)
	}
	return at
}

// resourceVector converts d to amounts indexed like t.resources.
func (t *QueueTree) resourceVector(d Demand) []int64 {
	v := make([]int64, len(t.resources))
	v[resourceGPU], v[resourceCPU], v[resourceMemory] = d.Share, d.CPU, d.Memory
	for r := resourceMemory + 1; r < len(v); r++ {
		for _, m := range d.Models {
			if taskconventions.GPUModelMatches(strings.TrimPrefix(t.resources[r], "gpu:"), m.Model) {
				v[r] += m.Share
			}
		}
	}
	return v
}

// AddAttempt charges one attempt with demand d to the user, to leaf and to all ancestors.
func (t *QueueTree) AddAttempt(leaf int, user string, d Demand) { t.adjustUsage(leaf, user, d, 1) }

// AddAttempts is like AddAttempt for several attempts with total demand d.
func (t *QueueTree) AddAttempts(leaf int, user string, d Demand, attempts int32) {
	t.adjustUsage(leaf, user, d, 1)
	for at := t.userNode(leaf, user); ; at = t.nodes[at].parent {
		t.nodes[at].running += attempts - 1
		if at == 0 {
			return
		}
	}
}

// RemoveAttempt reverses AddAttempt.
func (t *QueueTree) RemoveAttempt(leaf int, user string, d Demand) { t.adjustUsage(leaf, user, d, -1) }

// AdjustPromised records that d was charged by AddAttempt but is not allocated yet. The resources
// are still used by victims that are stopping and are also charged. If subtract is true,
// AdjustPromised reverses an earlier call.
func (t *QueueTree) AdjustPromised(d Demand, subtract bool) {
	for r, amount := range t.resourceVector(d) {
		if subtract {
			amount = -amount
		}
		t.promised[r] += amount
	}
}

func (t *QueueTree) adjustUsage(leaf int, user string, d Demand, sign int64) {
	t.adjustUserUsage(t.userNode(leaf, user), t.resourceVector(d), sign)
}

func (t *QueueTree) adjustUserUsage(user int, v []int64, sign int64) {
	for r, amount := range v {
		t.propagateUsage(user, r, sign*amount)
	}
	for at := user; ; at = t.nodes[at].parent {
		n := &t.nodes[at]
		n.running += int32(sign)
		for r := range v {
			n.used[r] += sign * v[r]
		}
		if at == 0 {
			return
		}
	}
}
