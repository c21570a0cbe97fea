package api

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file warns at submission about resource limits that some nodes cannot enforce. On such a
// node, a task can exceed the limit at the expense of other tasks.
//
// The job is still accepted. Each agent detects the limits that it cannot enforce and reports them
// in Node.Unheld.

// maxNodesInWarning is the maximum number of nodes named in one warning.
const maxNodesInWarning = 3

// unenforcedLimitWarnings returns one warning for each limit in spec that some eligible node does
// not enforce.
func unenforcedLimitWarnings(st *state.State, spec *pb.JobSpec) (out []string) {
	for _, r := range spec.GetRoles() {
		for _, l := range []struct{ limit, description string }{
			{"memory", "memory limit of " + humanize.Bytes(r.GetResources().GetMemoryBytes())},
			{"pids", fmt.Sprintf("limit of %d processes and threads", r.GetResources().GetPids())},
		} {
			if l.limit == "memory" && r.GetResources().GetMemoryBytes() == 0 || l.limit == "pids" && r.GetResources().GetPids() == 0 {
				continue
			}
			if names := nodesNotEnforcingLimit(st, spec, r, l.limit); len(names) > 0 {
				out = append(out, fmt.Sprintf("role %s: the %s is not enforced on %s, because the agent lacks permission to limit tasks; run the agent as root or in a delegated cgroup "+
					"(systemd-run --user --scope -p Delegate=yes llmos agent ...)", r.GetName(), l.description, humanize.TruncatedList(names, maxNodesInWarning)))
			}
		}
	}
	return out
}

// nodesNotEnforcingLimit returns the names of the nodes that could run a task of role r but do not
// enforce limit.
func nodesNotEnforcingLimit(st *state.State, spec *pb.JobSpec, r *pb.RoleSpec, limit string) (names []string) {
	for n := range st.Nodes() {
		if !slices.Contains(n.Unheld, limit) {
			continue
		}
		node := scheduler.Node{ID: n.Id, Name: n.Name, Labels: schedulerinput.NodeLabels(n), CPU: n.CpuMilli, Memory: n.MemoryBytes, PortMin: n.PortMin, PortMax: n.PortMax}
		for _, d := range n.Devices {
			node.Devices = append(node.Devices, schedulerinput.DeviceFromProto(d))
		}
		job := scheduler.Job{Where: schedulerinput.ExprFromProto(spec.GetPlacement().GetWhere()), Roles: []scheduler.Role{{Name: r.GetName(), Count: 1, Task: schedulerinput.RequestFromRole(r)}}}
		if scheduler.CheckFeasible(job, []scheduler.Node{node}).Cause == scheduler.CauseNone {
			names = append(names, n.Name)
		}
	}
	return names
}
