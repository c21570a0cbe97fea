package schedulerinput

import (
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// Operator-defined labels cannot have these keys.
const (
	// labelOutboundOnly marks the nodes to which the servers cannot connect. The value identifies the
	// nodes that reach each other.
	labelOutboundOnly = scheduler.NetworkLabel
	// labelNoNetworkGroup marks the outbound-only nodes that no probe has put in a group.
	labelNoNetworkGroup = "no network group"
)

// reachableByRanks applies to gangs, whose ranks connect to each other.
var reachableByRanks = &scheduler.NodeExpr{
	Not:         &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelNoNetworkGroup}},
	Description: "tasks accept inbound connections from ranks on other nodes (not required with --within node)",
	Remedy: "ask a cluster operator to add a node that accepts inbound connections, " +
		"or to allow inbound connections to an existing node",
}

func addReachabilityLabels(n *pb.Node, labels map[string]string) {
	if n.GetUnreached() == "" {
		return
	}
	labels[labelOutboundOnly] = cmp.Or(n.NetworkGroup, n.Id)
	if n.NetworkGroup == "" {
		labels[labelNoNetworkGroup] = ""
	}
}

// spansNodes reports whether the ranks of j may have to connect to each other across nodes.
func spansNodes(j *scheduler.Job) bool { return j.Rendezvous && j.Within != "node" }

// WithReachabilityConstraints returns jobs with each gang limited to nodes that reach each other: the
// nodes to which the servers can connect, or one network group. The input is not modified.
func WithReachabilityConstraints(jobs []scheduler.Job, nodes []scheduler.Node) []scheduler.Job {
	if !slices.ContainsFunc(nodes, func(n scheduler.Node) bool { _, only := n.Labels[labelOutboundOnly]; return only }) {
		return jobs
	}
	jobs = slices.Clone(jobs)
	for i := range jobs {
		j := &jobs[i]
		if j.OneNetwork || spansNodes(j) {
			j.OneNetwork = true
			j.Where = prependCondition(reachableByRanks, j.Where)
		}
	}
	return jobs
}

// RequireNetworkOf returns job limited to the nodes that reach n.
func RequireNetworkOf(job scheduler.Job, n *pb.Node) scheduler.Job {
	labels := map[string]string{}
	addReachabilityLabels(n, labels)
	condition := scheduler.InNetworkOf(labels)
	condition.Description = "tasks reach node " + n.Name
	condition.Remedy = "add a node to the network of node " + n.Name
	job.Where = prependCondition(&condition, job.Where)
	return job
}

// prependCondition returns the condition that first and rest hold. rest may be nil.
func prependCondition(first, rest *scheduler.NodeExpr) *scheduler.NodeExpr {
	if rest == nil {
		return first
	}
	return &scheduler.NodeExpr{All: []scheduler.NodeExpr{*first, *rest}}
}
