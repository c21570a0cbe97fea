package scheduler

import (
	"math"
	"slices"

	"llmos/proto/taskconventions"
)

// topologyLabels are the labels of the topology levels, widest first. A node without a label
// belongs to no domain at that level.
var topologyLabels = []string{"zone", "rack", nvlinkLabel}

// nvlinkLabel is the label of a node's multi-node NVLink domain.
const nvlinkLabel = taskconventions.NVLinkDomainLabel

// topologyLevels returns topologyLabels. It omits the NVLink level if no node has that label, so
// that such a cluster never computes the level's domains.
func (fc *freeCapacity) topologyLevels() []string {
	if fc.hasNVLinkDomains {
		return topologyLabels
	}
	return topologyLabels[:len(topologyLabels)-1]
}

// nodeDomainLabel is the built-in label under which each node is a separate domain.
const nodeDomainLabel = "node"

// topologyDomains groups the nodes by the value of one label.
type topologyDomains struct {
	label        string
	domainOfNode []int32 // index in names, by node; -1 if the node lacks the label
	names        []string
	sets         []nodeSet // nodes, by domain; filled on demand
}

// labelDomains returns the domains of a label, sorted by name.
func (fc *freeCapacity) labelDomains(label string) *topologyDomains {
	return fc.domainsByValue(label, func(node int) (string, bool) { return fc.specs[node].domainName(label) })
}

// domainName returns the node's domain of a label, and reports whether the node is in such a domain.
func (n *Node) domainName(label string) (string, bool) {
	if label == nodeDomainLabel {
		return n.ID, true
	}
	v, has := n.Labels[label]
	return v, has
}

// domainsByValue groups the nodes by value, and caches the result under label.
func (fc *freeCapacity) domainsByValue(label string, value func(node int) (string, bool)) *topologyDomains {
	if d := fc.domainsByLabel[label]; d != nil {
		return d
	}
	d := &topologyDomains{label: label, domainOfNode: make([]int32, len(fc.specs))}
	for node := range fc.specs {
		if v, has := value(node); has {
			d.names = append(d.names, v)
		}
	}
	slices.Sort(d.names)
	d.names = slices.Compact(d.names)
	for node := range fc.specs {
		d.domainOfNode[node] = -1
		if v, has := value(node); has {
			at, _ := slices.BinarySearch(d.names, v)
			d.domainOfNode[node] = int32(at)
		}
	}
	d.sets = make([]nodeSet, len(d.names))
	if len(fc.domainsByLabel) < maxCachedLabels {
		fc.domainsByLabel[label] = d
	}
	return d
}

// maxCachedLabels limits the labels whose domains a freeCapacity caches.
const maxCachedLabels = 32

// nodesIn returns the nodes of a domain.
func (d *topologyDomains) nodesIn(r *freeCapacity, domain int) nodeSet {
	if d.sets[domain] == nil {
		s := r.emptyNodeSet()
		for node, nodeDomain := range d.domainOfNode {
			if int(nodeDomain) == domain {
				s.add(r, node)
			}
		}
		d.sets[domain] = s
	}
	return d.sets[domain]
}

// place places the gang and reports whether all tasks fit. After a failure, the caller must roll
// back the partial placement.
func (g *gangPlacement) place() bool {
	if g.constraints.oneNetwork {
		return g.placeInOneNetwork()
	}
	return g.placeByConstraints()
}

// placeByConstraints is like place for nodes that all reach each other.
func (g *gangPlacement) placeByConstraints() bool {
	d := g.constraints
	if d.spread != "" && d.within == "" {
		return g.placeAllGroups(nil, d.nodes)
	}
	if d.within != "" {
		return g.placePreferringNVLink(d.within)
	}
	if len(g.entries) < 2 || g.fitsOneNode() {
		return g.placeAllGroups(nil, d.nodes)
	}
	if d.prefer != "" && g.placePreferringNVLink(d.prefer) {
		return true
	}
	if !g.usesGPUs() {
		return g.placeAllGroups(nil, d.nodes)
	}
	levels := g.free.topologyLevels()
	for _, label := range slices.Backward(levels) { // narrowest level first
		if label != d.prefer && len(g.free.labelDomains(label).names) > 0 && g.placeInOneDomain(label, "", d.nodes) {
			return true
		}
	}
	return g.placeAllGroups(levels, d.nodes)
}

// placePreferringNVLink places the whole gang in one domain of the label, or allocates nothing. It
// first tries to keep the gang in one NVLink domain as well.
func (g *gangPlacement) placePreferringNVLink(label string) bool {
	d := g.constraints
	if g.free.hasNVLinkDomains && label != nvlinkLabel && label != nodeDomainLabel && d.spread == "" &&
		len(g.entries) > 1 && g.usesGPUs() && !g.fitsOneNode() && g.placeInOneDomain(nvlinkLabel, label, d.nodes) {
		return true
	}
	return g.placeInOneDomain(label, "", d.nodes)
}

// usesGPUs reports whether any task of the gang has devices. Network proximity matters only for
// such gangs.
func (g *gangPlacement) usesGPUs() bool {
	return slices.ContainsFunc(g.groups, func(group taskGroup) bool { return group.shape.gpus > 0 })
}

// fitsOneNode reports whether the gang has a single role that fits on one node, so that no domain
// has to be selected.
func (g *gangPlacement) fitsOneNode() bool {
	if len(g.groups) != 1 || g.constraints.onePerNode {
		return false
	}
	group := &g.groups[0]
	x := g.free.indexForShape(&group.shape)
	if g.constraints.nodes == nil {
		node := x.pickNodeForTasks(g.free, group.count)
		return node >= 0 && int(x.tasksThatFit(g.free, node)) >= group.count
	}
	found := false
	g.constraints.nodes.forEach(g.free, func(node int) { found = found || int(x.tasksThatFit(g.free, node)) >= group.count })
	return found
}

// placeAllGroups places every group on the given nodes, either spread or packed by the given
// topology levels.
func (g *gangPlacement) placeAllGroups(levels []string, nodes nodeSet) bool {
	for i := range g.groups {
		group := &g.groups[i]
		ok := false
		if g.constraints.spread != "" {
			ok = g.placeWithSpread(group, nodes)
		} else {
			ok = g.placeByTopology(group, 0, group.count, levels, nodes)
		}
		if !ok {
			return false
		}
	}
	return true
}

// maxDomainTries limits the domains that tryDomains tries. A domain can fit each role
// separately and still not fit the whole gang.
const maxDomainTries = 8

// placeInOneDomain places the whole gang on the given nodes in one domain of the label, or
// allocates nothing. If inner is not empty, the gang must also be in one domain of that label.
func (g *gangPlacement) placeInOneDomain(label, inner string, nodes nodeSet) bool {
	below := g.free.topologyLevelsBelow(label)
	return g.tryDomains(g.free.labelDomains(label), nodes, func(inside nodeSet) bool {
		if inner != "" {
			return g.placeInOneDomain(inner, "", inside)
		}
		return g.placeAllGroups(below, inside)
	})
}

// tryDomains calls place with the given nodes of one domain after another, and rolls back each failure.
// It prefers the domain with the least capacity left over, which preserves large free domains.
func (g *gangPlacement) tryDomains(domains *topologyDomains, nodes nodeSet, place func(inside nodeSet) bool) bool {
	r := g.free
	spare := make([]int64, len(domains.names)) // device shares or tasks left over; -1 if the gang does not fit
	for i := range g.groups {
		group := &g.groups[i]
		x := r.indexForShape(&group.shape)
		fits := g.countFitsByDomain(domains, x, nodes)
		for at, fit := range fits {
			switch {
			case fit < int64(group.count):
				spare[at] = -1
			case spare[at] >= 0:
				spare[at] += (fit - int64(group.count)) * max(1, group.shape.totalDeviceShare())
			}
		}
	}
	undoMark, used := len(r.undoLog), len(g.usedNodes)
	for range maxDomainTries {
		best := -1
		for at, s := range spare {
			if s >= 0 && (best < 0 || s < spare[best]) {
				best = at
			}
		}
		if best < 0 {
			return false
		}
		if place(intersectNodeSets(nodes, domains.nodesIn(r, best))) {
			return true
		}
		r.rollback(undoMark)
		g.usedNodes = g.usedNodes[:used]
		spare[best] = -1
	}
	return false
}

// topologyLevelsBelow returns the topology levels inside a domain of the label.
func (fc *freeCapacity) topologyLevelsBelow(label string) []string {
	if label == nodeDomainLabel {
		return nil
	}
	levels := fc.topologyLevels()
	return levels[slices.Index(levels, label)+1:]
}

// countFitsByDomain returns, by domain, how many tasks of x's shape fit on the given nodes.
func (g *gangPlacement) countFitsByDomain(domains *topologyDomains, x *shapeIndex, nodes nodeSet) []int64 {
	fits := make([]int64, len(domains.names))
	values, classOfNode := x.scores, g.free.classes.classOfNode
	limit := int64(math.MaxInt32)
	if g.constraints.onePerNode {
		limit, nodes = 1, g.unusedNodes(nodes)
	}
	count := func(node int) {
		if at := domains.domainOfNode[node]; at >= 0 && classOfNode[node] >= 0 {
			fits[at] += min(limit, int64(values[classOfNode[node]].fit))
		}
	}
	if nodes == nil {
		for node := range domains.domainOfNode {
			count(node)
		}
		return fits
	}
	nodes.forEach(g.free, count)
	return fits
}

// placeByTopology places n tasks of a group, starting with task number from, in as few domains as
// possible at each of the given levels. At each level, it selects the tightest domain that fits all
// remaining tasks, or else the domain that fits the most tasks.
func (g *gangPlacement) placeByTopology(group *taskGroup, from, n int, levels []string, nodes nodeSet) bool {
	for len(levels) > 0 && len(g.free.labelDomains(levels[0]).names) == 0 {
		levels = levels[1:]
	}
	if len(levels) == 0 || n < 2 || group.shape.gpus == 0 {
		return g.placeOnFewestNodes(group, from, n, nodes)
	}
	domains := g.free.labelDomains(levels[0])
	fits := g.countFitsByDomain(domains, g.free.indexForShape(&group.shape), nodes)
	for done := 0; done < n; {
		at := pickBestFitDomain(fits, int64(n-done))
		if at < 0 { // the remaining tasks can fit only on nodes outside all domains
			return g.placeOnFewestNodes(group, from+done, n-done, nodes)
		}
		here := int(min(fits[at], int64(n-done)))
		if !g.placeByTopology(group, from+done, here, levels[1:], intersectNodeSets(nodes, domains.nodesIn(g.free, at))) {
			return false
		}
		done += here
		fits[at] = 0
	}
	return true
}

func pickBestFitDomain(fits []int64, want int64) int {
	best := -1
	for at, fit := range fits {
		switch {
		case fit == 0:
		case best < 0,
			fit >= want && (fits[best] < want || fit < fits[best]),
			fit < want && fits[best] < want && fit > fits[best]:
			best = at
		}
	}
	return best
}
