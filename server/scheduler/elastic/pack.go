package elastic

import (
	"slices"
	"strings"
)

// nodePacker assigns nodes to jobs whose sizes have been chosen. Jobs are identified by index in
// bids.
type nodePacker struct {
	bids        []jobBid
	nodes       []Node // sorted by ID
	gpusPerNode int    // GPUs of a whole node
	free        []int  // free GPUs, by node
	parts       [][]nodeSpan
	want        []int   // GPUs to place, by job
	jobsOnNode  [][]int // single-node jobs, by node
	queue       []int   // jobs not yet placed, largest last
}

// nodeSpan is a number of GPUs on the node with the given index.
type nodeSpan struct{ node, gpus int }

// packOntoNodes assigns nodes to the chosen sizes, largest first. A job whose size is unchanged
// keeps its placement, unless a larger job can be placed only by moving that job.
func packOntoNodes(bids []jobBid, nodes []Node) []Allocation {
	p := &nodePacker{bids: bids, nodes: slices.Clone(nodes), gpusPerNode: MaxGPUsPerNode(nodes),
		parts: make([][]nodeSpan, len(bids)), want: make([]int, len(bids))}
	slices.SortFunc(p.nodes, func(a, b Node) int { return strings.Compare(a.ID, b.ID) })
	for _, n := range p.nodes {
		p.free = append(p.free, n.GPUs)
	}
	p.jobsOnNode = make([][]int, len(nodes))
	for i := range bids {
		p.want[i] = bids[i].options[bids[i].chosen].size.GPUs
		if !p.keepCurrentPlacement(i) && p.want[i] > 0 {
			p.queue = append(p.queue, i)
		}
	}
	slices.SortFunc(p.queue, p.compareBySize)
	for len(p.queue) > 0 {
		last := len(p.queue) - 1
		i := p.queue[last]
		p.queue = p.queue[:last]
		p.placeJob(i)
	}
	out := make([]Allocation, len(bids))
	for i := range bids {
		out[i] = p.buildAllocation(i)
	}
	return out
}

func (p *nodePacker) nodeIndex(id string) int {
	at, ok := slices.BinarySearchFunc(p.nodes, id, func(n Node, id string) int { return strings.Compare(n.ID, id) })
	if !ok {
		return -1
	}
	return at
}

// keepCurrentPlacement keeps job i on its current nodes if the size is unchanged and the nodes
// still have the GPUs. It reports whether the placement was kept.
func (p *nodePacker) keepCurrentPlacement(i int) bool {
	j := p.bids[i].job
	if p.want[i] == 0 || j.heldGPUs() != p.want[i] {
		return false
	}
	var parts []nodeSpan
	for _, h := range j.Held {
		n := p.nodeIndex(h.Node)
		if n < 0 || p.free[n] < h.GPUs {
			return false
		}
		parts = append(parts, nodeSpan{n, h.GPUs})
	}
	if p.want[i] > p.gpusPerNode && len(parts) > (p.want[i]+p.gpusPerNode-1)/p.gpusPerNode {
		return false
	}
	p.assignSpans(i, parts)
	return true
}

// compareBySize orders jobs by ascending GPU count, then by descending index.
func (p *nodePacker) compareBySize(a, b int) int {
	if p.want[a] != p.want[b] {
		return p.want[a] - p.want[b]
	}
	return b - a
}

func (p *nodePacker) assignSpans(i int, parts []nodeSpan) {
	p.parts[i] = parts
	for _, s := range parts {
		p.free[s.node] -= s.gpus
	}
	if len(parts) == 1 {
		p.jobsOnNode[parts[0].node] = append(p.jobsOnNode[parts[0].node], i)
	}
}

// evictAndRequeue removes single-node job i from its node and puts the job back in the queue.
func (p *nodePacker) evictAndRequeue(i int) {
	s := p.parts[i][0]
	p.free[s.node] += s.gpus
	p.parts[i] = nil
	p.jobsOnNode[s.node] = slices.DeleteFunc(p.jobsOnNode[s.node], func(k int) bool { return k == i })
	at, _ := slices.BinarySearchFunc(p.queue, i, p.compareBySize)
	p.queue = slices.Insert(p.queue, at, i)
}

// placeJob places job i, moving smaller jobs if necessary.
func (p *nodePacker) placeJob(i int) {
	if p.want[i] > p.gpusPerNode {
		p.placeOnWholeNodes(i)
		return
	}
	best := -1
	for n, free := range p.free {
		if free >= p.want[i] && (best < 0 || free < p.free[best]) {
			best = n
		}
	}
	if best < 0 {
		best = p.evictToFreeGPUs(p.want[i], p.want[i])
	}
	if best < 0 {
		// No node can be cleared for the job. Shrink the job to fit the node with the most free
		// GPUs.
		for n, free := range p.free {
			if free > 0 && (best < 0 || free > p.free[best]) {
				best = n
			}
		}
		if best < 0 {
			return
		}
		if p.want[i] = p.largestSizeWithin(i, p.free[best]); p.want[i] == 0 {
			return
		}
	}
	p.assignSpans(i, []nodeSpan{{best, p.want[i]}})
}

// placeOnWholeNodes places job i on whole nodes. The job shrinks if too few nodes can be cleared.
func (p *nodePacker) placeOnWholeNodes(i int) {
	var parts []nodeSpan
	for p.want[i] > 0 && len(parts)*p.gpusPerNode < p.want[i] {
		n := p.findEmptyNode()
		if n < 0 {
			n = p.evictToFreeGPUs(p.gpusPerNode, p.gpusPerNode)
			if n < 0 {
				break
			}
		}
		p.free[n] -= p.gpusPerNode
		parts = append(parts, nodeSpan{n, p.gpusPerNode})
	}
	for _, s := range parts {
		p.free[s.node] += s.gpus
	}
	got := p.largestSizeWithin(i, len(parts)*p.gpusPerNode)
	if got == 0 {
		return
	}
	p.want[i] = got
	parts = parts[:(got+p.gpusPerNode-1)/p.gpusPerNode]
	if got < p.gpusPerNode {
		parts[0].gpus = got
	}
	p.assignSpans(i, parts)
}

func (p *nodePacker) findEmptyNode() int {
	for n, free := range p.free {
		if free >= p.gpusPerNode {
			return n
		}
	}
	return -1
}

// evictToFreeGPUs frees the given number of GPUs on one node by requeuing jobs that have fewer than
// below GPUs. It selects the node that requires moving the fewest GPUs and returns that node, or
// -1.
func (p *nodePacker) evictToFreeGPUs(gpus, below int) int {
	best, bestMoved := -1, 0
	var bestJobs []int
	for n := range p.nodes {
		if p.nodes[n].GPUs < gpus {
			continue
		}
		moved, jobs := p.pickJobsToMove(n, gpus-p.free[n], below)
		if jobs != nil && (best < 0 || moved < bestMoved) {
			best, bestMoved, bestJobs = n, moved, jobs
		}
	}
	for _, i := range bestJobs {
		p.evictAndRequeue(i)
	}
	return best
}

// pickJobsToMove selects single-node jobs with fewer than below GPUs each, smallest first, until at
// least need GPUs on the node are covered. It returns the GPU total and the jobs, or a nil list if
// the jobs are not enough.
func (p *nodePacker) pickJobsToMove(node, need, below int) (int, []int) {
	var on []int
	for _, i := range p.jobsOnNode[node] {
		if p.parts[i][0].gpus < below {
			on = append(on, i)
		}
	}
	slices.SortFunc(on, func(a, b int) int {
		if d := p.parts[a][0].gpus - p.parts[b][0].gpus; d != 0 {
			return d
		}
		return a - b
	})
	moved, out := 0, []int{}
	for _, i := range on {
		if moved >= need {
			break
		}
		moved += p.parts[i][0].gpus
		out = append(out, i)
	}
	if moved < need {
		return 0, nil
	}
	return moved, out
}

// largestSizeWithin returns the largest allowed size of job i that exceeds neither gpus nor the
// chosen size, or 0.
func (p *nodePacker) largestSizeWithin(i, gpus int) int {
	best := 0
	for _, s := range p.bids[i].job.Curve.Sizes {
		if s.GPUs <= gpus {
			best = s.GPUs
		}
	}
	return min(best, p.want[i])
}

func (p *nodePacker) buildAllocation(i int) Allocation {
	j := p.bids[i].job
	a := Allocation{JobID: j.ID}
	for _, s := range p.parts[i] {
		a.Parts = append(a.Parts, NodeGPUs{Node: p.nodes[s.node].ID, GPUs: s.gpus})
	}
	a.Rescued = p.bids[i].boosted && a.Parts != nil
	a.Changed = !slices.Equal(a.Parts, j.Held)
	return a
}
