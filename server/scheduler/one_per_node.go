package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

const fieldOnePerNode = "placement.one_per_node"

// unusedNodes returns the nodes of the set on which the gang has no task yet.
func (g *gangPlacement) unusedNodes(nodes nodeSet) nodeSet {
	unused := g.free.excludeNodes(nodes, nil)
	for _, node := range g.usedNodes {
		p := g.free.classes.position[node]
		unused[p>>6] &^= 1 << (p & 63)
	}
	return unused
}

// placeOnSeparateNodes places n tasks of a group, starting with task number from, on the n best
// nodes that the gang does not use yet. The ranks follow the order of the node names.
func (g *gangPlacement) placeOnSeparateNodes(group *taskGroup, from, n int, nodes nodeSet) bool {
	r, extraPorts := g.free, int32(0)
	if group.rendezvous && from == 0 {
		extraPorts = 1
	}
	x, unused := r.indexForShape(&group.shape), g.unusedNodes(nodes)
	var entries []scoreEntry
	unused.forEach(r, func(node int) {
		if x.tasksThatFit(r, node) > 0 && r.limitTasksByPorts(node, &group.shape, 1, extraPorts) == 1 {
			entries = append(entries, g.scoreEntry(x, node))
		}
	})
	if len(entries) < n {
		return false
	}
	best := scoreHeap(entries)
	best.heapify()
	chosen := make([]int32, n)
	for i := range chosen {
		chosen[i] = r.classes.nodeAt[best[0].at]
		best.pop()
	}
	slices.SortFunc(chosen, func(a, b int32) int {
		x, y := r.specs[a].Name, r.specs[b].Name
		return cmp.Or(cmp.Compare(len(x), len(y)), cmp.Compare(x, y), cmp.Compare(a, b))
	})
	for i, node := range chosen {
		g.entries[group.firstRank+from+i] = r.allocateTask(int(node), &group.shape, extraPorts)
		g.usedNodes, extraPorts = append(g.usedNodes, node), 0
	}
	return true
}

// explainOnePerNode explains a job whose tasks would fit if they could share nodes.
func (fc *freeCapacity) explainOnePerNode(job *Job, nodes nodeSet) PendingReason {
	groups := fc.taskGroupsWithCounts(job, minRoleCounts(job))
	wanted, suitable := int64(0), int64(0)
	for i := range groups {
		wanted += int64(groups[i].count)
	}
	nodes.forEach(fc, func(node int) {
		if slices.ContainsFunc(groups, func(g taskGroup) bool { return fc.tasksThatFit(node, &g.shape) > 0 }) {
			suitable++
		}
	})
	text := fmt.Sprintf("needs %s, one for each task, but too few nodes fit the largest tasks", humanize.Plural(wanted, "node"))
	if suitable < wanted {
		text = fmt.Sprintf("needs %s, one for each task, but a task fits on only %d", humanize.Plural(wanted, "node"), suitable)
	}
	return PendingReason{Cause: CauseConstraint, Field: fieldOnePerNode, Text: text, Remedy: "wait for more nodes to have free capacity, or request fewer tasks"}
}
