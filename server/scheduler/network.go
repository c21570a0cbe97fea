package scheduler

import (
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

// This file keeps a gang with Job.OneNetwork on nodes that reach each other.

// NetworkLabel is the label of a node whose tasks accept connections only from the nodes with the same
// value. The nodes without the label form the main network. An operator's label cannot have this key.
const NetworkLabel = "outbound only"

var (
	outsideMainNetwork = &NodeExpr{Match: &LabelMatch{Key: NetworkLabel}}
	inMainNetwork      = &NodeExpr{Not: outsideMainNetwork}
)

const networksRemedy = "to see which nodes reach each other, run: llmos nodes"

// maxNodesShown limits the node names that a reason lists.
const maxNodesShown = 3

// InNetworkOf returns the condition that a node is in the network of a node with the given labels.
func InNetworkOf(labels map[string]string) NodeExpr {
	if network, has := labels[NetworkLabel]; has {
		return NodeExpr{Match: &LabelMatch{Key: NetworkLabel, Values: []string{network}}}
	}
	return *inMainNetwork
}

// networkDomains returns the networks. If within is not empty, each domain is the part of a network
// that is in one domain of that label.
func (fc *freeCapacity) networkDomains(within string) *topologyDomains {
	return fc.domainsByValue(NetworkLabel+"\x00"+within, func(node int) (string, bool) {
		spec := &fc.specs[node]
		domain, has := spec.domainName(within)
		return spec.Labels[NetworkLabel] + "\x00" + domain, has || within == ""
	})
}

// placeInOneNetwork places the whole gang in one network. It tries the main network first, because
// the servers must relay data from the other networks.
func (g *gangPlacement) placeInOneNetwork() bool {
	all := g.constraints
	defer func() { g.constraints = all }()
	placeOn := func(nodes nodeSet) bool {
		limited := *all
		limited.nodes = nodes
		g.constraints = &limited
		return g.placeByConstraints()
	}
	undoMark, used := len(g.free.undoLog), len(g.usedNodes)
	main := intersectNodeSets(all.nodes, g.free.evaluateCondition(inMainNetwork).nodes)
	if !main.isEmpty() && placeOn(main) {
		return true
	}
	g.free.rollback(undoMark)
	g.usedNodes = g.usedNodes[:used]
	others := intersectNodeSets(all.nodes, g.free.evaluateCondition(outsideMainNetwork).nodes)
	return g.tryDomains(g.free.networkDomains(all.within), others, placeOn)
}

// spansNetworks reports whether the parts of c that slotOf assigns are in several networks. A node can
// change its network after the claim was made.
func (c *activeClaim) spansNetworks(fc *freeCapacity, slotOf []int) bool {
	first, found := "", false
	for _, at := range slotOf {
		if at < 0 {
			continue
		}
		network := fc.specs[c.parts[at].node].Labels[NetworkLabel]
		if found && network != first {
			return true
		}
		first, found = network, true
	}
	return false
}

// explainNetworks returns a reason if some role fits on the given nodes only across several networks.
// cause is CauseNeverFits if fc has the capacity of empty nodes.
func (fc *freeCapacity) explainNetworks(job *Job, nodes nodeSet, cause PendingCause) PendingReason {
	if !job.OneNetwork {
		return PendingReason{}
	}
	domains := fc.networkDomains(job.Within)
	g := &gangPlacement{gangPlacer: newGangPlacer(fc), constraints: &placementConstraints{}}
	g.constraints.onePerNode = job.OnePerNode
	for i, group := range fc.taskGroupsWithCounts(job, minRoleCounts(job)) {
		index := fc.indexForShape(&group.shape)
		fits := g.countFitsByDomain(domains, index, nodes)
		if len(fits) == 0 || slices.Max(fits) >= int64(group.count) {
			continue
		}
		ignoringNetworks := []int64{0}
		for _, fit := range fits {
			ignoringNetworks[0] += fit
		}
		if job.Within != "" {
			ignoringNetworks = g.countFitsByDomain(fc.labelDomains(job.Within), index, nodes)
		}
		if slices.Max(ignoringNetworks) < int64(group.count) {
			continue
		}
		most := slices.Max(fits)
		largest := fc.describeNodes(intersectNodeSets(nodes, domains.nodesIn(fc, slices.Index(fits, most))))
		request := fmt.Sprintf("needs %s (%s per task) on nodes that reach each other",
			humanize.Plural(int64(group.count), "task"), fc.describeTaskRequest(&job.Roles[i], &group.shape))
		if job.Within != "" {
			request += " within one " + job.Within
		}
		if cause == CauseNeverFits {
			return neverFitsReason(fmt.Sprintf("%s, but the largest such group (%s) fits only %d", request, largest, most),
				"request fewer or smaller tasks, or allow connections between the nodes; "+networksRemedy)
		}
		return PendingReason{Cause: cause,
			Text:   fmt.Sprintf("%s, but the best such group (%s) has free capacity for %d", request, largest, most),
			Remedy: "wait for more capacity to become free in one group; " + networksRemedy}
	}
	return PendingReason{}
}

func (fc *freeCapacity) describeNodes(nodes nodeSet) string {
	var names []string
	nodes.forEach(fc, func(node int) { names = append(names, fc.specs[node].Name) })
	slices.Sort(names)
	return humanize.TruncatedList(names, maxNodesShown)
}
