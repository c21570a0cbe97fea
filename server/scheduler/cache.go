package scheduler

import (
	"math"
	"sync"
)

// PassCache runs scheduling passes and reuses state between them: the free capacity of nodes whose
// Version is unchanged, the node classes and the shape indexes.
//
// The zero value is ready to use. A PassCache runs one pass at a time. Plans from earlier passes
// remain valid.
type PassCache struct {
	free  *freeCapacity
	usage usageCache
}

// Schedule returns the same plan as the package-level [Schedule] function.
func (c *PassCache) Schedule(s Snapshot, policy Policy) *Plan { return c.newPass(s, policy).run() }

func (c *PassCache) newPass(s Snapshot, policy Policy) *schedulingPass {
	policy = policy.withDefaults()
	jobs := sortPendingJobs(s.Pending, policy, s.NowMS)
	jobs = RaiseWholeNodeRequests(jobs, s.Nodes)
	ratio := 0.0
	if s.Packing == nil { // scoring by prices does not use the ratio
		ratio = quantizeCPURatio(requestedCPUPerGPU(jobs))
	}
	r := c.loadCapacity(s.Nodes, ratio)
	if r.pricing.prices != s.Packing {
		r.setPrices(s.Packing)
		clear(r.indexes)
	}
	return newSchedulingPass(&s, newPassResources(s, policy, jobs, r, &c.usage))
}

// loadCapacity returns the free capacity of nodes, reusing the cached model if possible.
func (c *PassCache) loadCapacity(nodes []Node, ratio float64) *freeCapacity {
	r := c.free
	if r == nil || !r.reload(nodes) {
		nodes = sortNodesByID(nodes)
		if r == nil || !r.reload(nodes) {
			r = newFreeCapacity(nodes, ratio, modeFree)
			c.free = r
		}
	}
	r.undoLog, r.grants = r.undoLog[:0], r.grants[:0]
	if r.cpuPerGPU != ratio {
		r.cpuPerGPU = ratio
		clear(r.indexes)
	}
	return r
}

// reload updates fc from newer values of the same nodes in the same order. It returns false if nodes
// were added, removed or reordered, or if the static attributes of a node changed. The caller must
// then sort the nodes and retry, or rebuild fc. Nodes marked as changed before a failure are read
// again by the next successful reload.
func (fc *freeCapacity) reload(nodes []Node) bool {
	if len(nodes) != len(fc.specs) {
		return false
	}
	same := len(nodes) == 0 || &nodes[0] == &fc.specs[0]
	for i := range nodes {
		if same {
			break
		}
		seen, now := &fc.versions[i], &nodes[i]
		if seen.id != now.ID {
			return false
		}
		if seen.version != 0 && seen.version == now.Version {
			continue
		}
		if !sameStaticAttributes(&fc.specs[i], now) {
			return false
		}
		seen.version = 0 // not loaded yet
		fc.markChanged(i)
	}
	if !same {
		for _, node := range fc.touched {
			fc.versions[node].version = nodes[node].Version
		}
	}
	fc.specs = nodes
	for _, node := range fc.touched {
		fc.nodes[node].touched = false
		fc.loadNode(int(node))
		if n := &fc.nodes[node]; !n.changed {
			n.changed = true
			fc.changed = append(fc.changed, node)
		}
	}
	fc.touched = fc.touched[:0]
	return true
}

// cpuRatioStepsPerDoubling is the resolution of the CPU-per-GPU ratio. The ratio is quantized so
// that scores do not change whenever a job arrives or leaves.
const cpuRatioStepsPerDoubling = 4

func quantizeCPURatio(ratio float64) float64 {
	if ratio <= 0 {
		return 0
	}
	return math.Exp2(math.Round(math.Log2(ratio)*cpuRatioStepsPerDoubling) / cpuRatioStepsPerDoubling)
}

// explainCache holds the capacity models that Plan.Explain uses. Each model is built on first use.
type explainCache struct {
	once      sync.Once
	mu        sync.Mutex // held while a reason is computed
	remaining *freeCapacity
	byView    [modeRegistered + 1]*freeCapacity // by capacityMode; nil until first use

	holders map[shortageKey]string   // cached results of topHolders
	without map[string]PendingReason // cached results of ExplainWithout, by job ID

	pass        *schedulingPass        // see passForExplaining
	protections map[searchKey][]string // cached results of describeProtections
}

// capacityView returns a capacity model of the plan's nodes in mode v. The caller must hold
// p.explained.mu.
func (p *Plan) capacityView(v capacityMode) *freeCapacity {
	if p.explained.byView[v] == nil {
		p.explained.byView[v] = newFreeCapacity(p.nodes, 0, v)
		p.explained.byView[v].ignoresWeights = true
		if v == modeUnboundedOnly {
			p.explained.byView[v].subtractUnboundedJobs(p.running)
		}
	}
	return p.explained.byView[v]
}

// capacityAfterPlan returns the capacity that is free after the plan's placements. Holds,
// reservations and claims are not subtracted.
func (p *Plan) capacityAfterPlan() *freeCapacity {
	p.explained.once.Do(func() {
		r := newFreeCapacity(p.nodes, p.cpuPerGPU, modeFree)
		byJob := p.placedJobsByID()
		for i := range p.Placements {
			r.applyPlacement(byJob[p.Placements[i].JobID], &p.Placements[i])
		}
		r.reclassifyChangedNodes()
		p.explained.remaining = r
	})
	return p.explained.remaining
}

// applyPlacement subtracts the resources of a placement's tasks from fc.
func (fc *freeCapacity) applyPlacement(job *Job, placement *Placement) {
	for _, g := range fc.taskGroupsWithCounts(job, placement.Counts) {
		for rank := g.firstRank; rank < g.firstRank+g.count; rank++ {
			task := &placement.Tasks[rank]
			node := fc.nodeIndex(task.NodeID)
			if node < 0 {
				continue
			}
			n := &fc.nodes[node]
			taken := fc.shapeOnNode(node, &g.shape)
			n.cpu -= taken.cpu
			n.memory -= n.hostMemoryFor(&taken)
			n.disk -= g.shape.disk
			n.ports -= int32(len(task.Ports))
			for _, grant := range task.Devices {
				for at := n.firstDevice; at < n.endDevice; at++ {
					if fc.specs[node].Devices[at-n.firstDevice].ID == grant.DeviceID {
						fc.adjustDevice(n, at, -grant.Share, -grant.Memory)
					}
				}
			}
			fc.markChanged(node)
		}
	}
}
