package api

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// partitionLabelCache holds the result of partitionLabels until a node changes. The zero value is empty.
type partitionLabelCache struct {
	mu     sync.Mutex
	st     *state.State
	labels []string
}

// get returns partitionLabels(st). The caller must not modify the result.
func (c *partitionLabelCache) get(st *state.State) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.st == nil || !c.st.SameNodes(st) {
		c.labels = partitionLabels(st)
	}
	c.st = st
	return c.labels
}

// partitionLabels returns the sorted values of slurm.PartitionLabel on all nodes.
func partitionLabels(st *state.State) []string {
	labels := map[string]bool{}
	for n := range st.Nodes() {
		if label := n.Labels[slurm.PartitionLabel]; label != "" {
			labels[label] = true
		}
	}
	return slices.Sorted(maps.Keys(labels))
}

// filterNodes returns the nodes that match f, sorted by ID. labels is the result of partitionLabels.
func filterNodes(st *state.State, f *pb.SlurmNodeFilter, labels []string) []*pb.Node {
	isInPartitions := newPartitionFilter(st, f.Partitions, labels)
	return slices.DeleteFunc(namedNodes(st, f.Nodes), func(n *pb.Node) bool {
		if !isInPartitions(n) {
			return true
		}
		v := &pb.NodeView{Node: n, Account: st.Account(n.Id)}
		for range st.NodeTasks(n.Id) {
			v.Tasks++
		}
		return !slurm.MatchesNodeState(f, v)
	})
}

// namedNodes returns the nodes with the given names or IDs, sorted by ID. Without names, it returns
// all nodes.
func namedNodes(st *state.State, names []string) (nodes []*pb.Node) {
	if len(names) == 0 {
		return slices.Collect(st.Nodes())
	}
	for _, name := range names {
		nodes = slices.AppendSeq(nodes, st.NodesNamed(name))
		if n := st.Node(name); n != nil {
			nodes = append(nodes, n)
		}
	}
	slices.SortFunc(nodes, func(a, b *pb.Node) int { return cmp.Compare(a.Id, b.Id) })
	return slices.Compact(nodes)
}

// newPartitionFilter returns a function that reports whether a node is in one of the partitions. A
// partition has the nodes with its name as their label. If no node has that label, the partition has
// the nodes that allow the queue of that name. Every node matches an empty list.
func newPartitionFilter(st *state.State, partitions, labels []string) func(*pb.Node) bool {
	labelled := map[string]bool{}
	var queues []string
	for _, name := range slices.Compact(slices.Sorted(slices.Values(partitions))) {
		if _, found := slices.BinarySearch(labels, name); found {
			labelled[name] = true
		} else if name == state.DefaultQueue || st.Queue(name) != nil {
			queues = append(queues, name)
		}
	}
	return func(n *pb.Node) bool {
		allows := func(queue string) bool { return state.NodeAllowsQueue(n, queue) }
		return len(partitions) == 0 || labelled[n.Labels[slurm.PartitionLabel]] || slices.ContainsFunc(queues, allows)
	}
}
