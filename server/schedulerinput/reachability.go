package schedulerinput

import (
	"slices"

	"llmos/server/scheduler"
)

// labelOutboundOnly marks nodes that accept no inbound connections. Operator-defined labels cannot
// have this key.
const labelOutboundOnly = "outbound only"

// These constraints apply to jobs that need inbound connections: gateways connect to the tasks of a
// service, and the ranks of a gang connect to each other.
var (
	reachableByGateways = requireInbound("tasks accept inbound connections from gateways")
	reachableByRanks    = requireInbound("tasks accept inbound connections from ranks on other nodes (not required with --within node)")
)

func requireInbound(description string) *scheduler.NodeExpr {
	return &scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelOutboundOnly}}, Description: description,
		Remedy: "ask a cluster operator to add a node that accepts inbound connections, or to allow inbound connections to an existing node"}
}

// WithReachabilityConstraints returns jobs with outbound-only nodes excluded for multi-task gangs. A
// gang that must run on one node needs no inbound connections. Replicas are also excluded, unless
// relays is true, which means that the gateways of all servers can connect through agents. The input
// is not modified.
func WithReachabilityConstraints(jobs []scheduler.Job, nodes []scheduler.Node, relays bool) []scheduler.Job {
	if !slices.ContainsFunc(nodes, func(n scheduler.Node) bool { _, only := n.Labels[labelOutboundOnly]; return only }) {
		return jobs
	}
	jobs = slices.Clone(jobs)
	for i := range jobs {
		j, needs := &jobs[i], reachableByRanks
		switch {
		case j.AntiAffinity && !relays: // set only for services
			needs = reachableByGateways
		case !j.Rendezvous || j.Within == "node":
			continue
		}
		if j.Where == nil {
			j.Where = needs
			continue
		}
		j.Where = &scheduler.NodeExpr{All: []scheduler.NodeExpr{*needs, *j.Where}}
	}
	return jobs
}
