package schedulerinput

import (
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// labelNoRay marks nodes whose agents cannot start a Ray cluster. Such an agent would run the job's
// command in every task. Operator-defined labels cannot have this key.
const labelNoRay = "starts no Ray clusters"

// supportsRay reports whether the node's agent supports framework: ray. That framework and
// Node.sandbox, which every agent sets, were added in the same release.
func supportsRay(n *pb.Node) bool { return n.GetSandbox() != nil }

// UsesRay reports whether the job or one of its roles sets framework: ray.
func UsesRay(spec *pb.JobSpec) bool {
	return spec.GetFramework() == pb.Framework_FRAMEWORK_RAY ||
		slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return r.GetFramework() == pb.Framework_FRAMEWORK_RAY })
}

// withRayRequirement returns where, extended by the agent release that a Ray job needs.
func withRayRequirement(where *scheduler.NodeExpr, spec *pb.JobSpec) *scheduler.NodeExpr {
	if !UsesRay(spec) {
		return where
	}
	all := []scheduler.NodeExpr{{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelNoRay}},
		Description: "the agent is new enough for framework: ray", Remedy: "ask a cluster operator to upgrade the agents"}}
	if where != nil {
		all = append(all, *where)
	}
	return &scheduler.NodeExpr{All: all}
}
