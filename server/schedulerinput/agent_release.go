package schedulerinput

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// labelOldAgent marks nodes whose agents cannot run Ray jobs or Slurm jobs, or send a time limit
// warning. Operator-defined labels cannot have this key.
const labelOldAgent = "runs an old agent"

// hasOldAgent reports whether the node's agent predates those features. The features and
// Node.sandbox, which every agent sets, were added in the same release.
func hasOldAgent(n *pb.Node) bool { return n.GetSandbox() == nil }

// labelNoArrayInputs marks nodes whose agents can neither stage the output of a whole array nor mount
// volumes. Operator-defined labels cannot have this key.
const labelNoArrayInputs = "stages only single versions"

// stagesArrayInputs reports whether the node's agent has those features. They and Node.task_network,
// which every agent sets, were added in the same release.
func stagesArrayInputs(n *pb.Node) bool { return n.GetTaskNetwork() != nil }

func hasArrayInput(spec *pb.JobSpec) bool {
	return slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return slices.ContainsFunc(r.Inputs, state.IsArrayInput) })
}

// UsesRay reports whether the job or one of its roles sets framework: ray.
func UsesRay(spec *pb.JobSpec) bool {
	return spec.GetFramework() == pb.Framework_FRAMEWORK_RAY ||
		slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return r.GetFramework() == pb.Framework_FRAMEWORK_RAY })
}

// withAgentRequirement returns where, extended by the agent release that the job needs.
func withAgentRequirement(where *scheduler.NodeExpr, spec *pb.JobSpec) *scheduler.NodeExpr {
	var description string
	label := labelOldAgent
	switch {
	case len(state.VolumeMounts(spec)) > 0: // the newest features come first
		description = "the agent is new enough to mount volumes"
		label = labelNoArrayInputs
	case hasArrayInput(spec):
		description = "the agent is new enough to read the output of a job array"
		label = labelNoArrayInputs
	case UsesRay(spec):
		description = "the agent is new enough for framework: ray"
	case spec.GetSlurm() != nil:
		description = "the agent is new enough for Slurm jobs"
	case spec.GetWarning() != nil:
		description = "the agent is new enough for warn_before"
	default:
		return where
	}
	all := []scheduler.NodeExpr{{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: label}},
		Description: description, Remedy: "ask a cluster operator to upgrade the agents"}}
	if where != nil {
		all = append(all, *where)
	}
	return &scheduler.NodeExpr{All: all}
}
