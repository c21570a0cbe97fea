package scheduler

import (
	"cmp"
	"slices"
)

// placeWithSpread distributes a group's tasks over the domains of the job's Spread label. The task
// counts of any two eligible domains differ by at most the skew. The count for each domain is
// decided first, and each domain is then filled separately.
func (g *gangPlacement) placeWithSpread(group *taskGroup, nodes nodeSet) bool {
	domains := g.free.labelDomains(g.constraints.spread)
	shares, ok := g.splitAcrossDomains(domains, group, nodes)
	if !ok {
		return false
	}
	from := 0
	for _, s := range shares {
		if s.tasks == 0 {
			continue
		}
		if !g.placeOnFewestNodes(group, from, s.tasks, intersectNodeSets(nodes, domains.nodesIn(g.free, s.domain))) {
			return false
		}
		from += s.tasks
	}
	return true
}

// domainAllotment is the number of a group's tasks assigned to one domain.
type domainAllotment struct {
	domain int
	fits   int64
	score  float64 // score of the domain's best node
	tasks  int
}

// splitAcrossDomains decides the task count for each domain, and reports whether all tasks were
// assigned. Every domain gets as many tasks as fit in the domain with the least capacity, up to an
// even share. The remaining tasks go to the best-scoring domains, at most skew additional tasks per
// domain.
func (g *gangPlacement) splitAcrossDomains(domains *topologyDomains, group *taskGroup, nodes nodeSet) ([]domainAllotment, bool) {
	x := g.free.indexForShape(&group.shape)
	fits := g.countFitsByDomain(domains, x, nodes)
	usable := make([]bool, len(fits))
	best := make([]float64, len(fits))
	scored := make([]bool, len(fits))
	nodes.forEach(g.free, func(node int) {
		at := domains.domainOfNode[node]
		if at < 0 || !g.free.fitsWhenEmpty(node, group) {
			return
		}
		usable[at] = true
		if x.tasksThatFit(g.free, node) > 0 {
			if e := g.scoreEntry(x, node); !scored[at] || e.score < best[at] {
				best[at], scored[at] = e.score, true
			}
		}
	})
	var list []domainAllotment
	lowest := int64(group.count)
	for at := range fits {
		if usable[at] {
			list = append(list, domainAllotment{domain: at, fits: fits[at], score: best[at]})
			lowest = min(lowest, fits[at])
		}
	}
	if len(list) == 0 {
		return nil, false
	}
	lowest = min(lowest, int64(group.count/len(list)))
	left := group.count - int(lowest)*len(list)
	for i := range list {
		list[i].tasks = int(lowest)
	}
	slices.SortStableFunc(list, func(a, b domainAllotment) int { return cmp.Compare(a.score, b.score) })
	for round := int32(0); round < g.constraints.skew && left > 0; round++ {
		for i := range list {
			if left > 0 && int64(list[i].tasks) < list[i].fits {
				list[i].tasks++
				left--
			}
		}
	}
	return list, left == 0
}

// fitsWhenEmpty reports whether the node is usable and would fit a task of the group when empty.
func (fc *freeCapacity) fitsWhenEmpty(node int, group *taskGroup) bool {
	n, spec := &fc.nodes[node], &fc.specs[node]
	if !n.usable || spec.CPU < group.shape.cpu || spec.Memory < group.shape.memory ||
		spec.Disk > 0 && spec.Disk < group.shape.disk || spec.NoContainerRuntime && group.shape.image {
		return false
	}
	var matching int32
	devices := fc.nodeDevices(node)
	for i := range devices {
		if devices[i].available && group.kinds.has(devices[i].kind) {
			matching++
		}
	}
	return matching >= group.shape.gpus
}
