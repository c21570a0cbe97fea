package controller

import (
	"cmp"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// roleFramework returns the framework of a role's tasks. An auxiliary role does not inherit the
// job's framework.
func roleFramework(spec *pb.JobSpec, role *pb.RoleSpec) pb.Framework {
	if role.GetAuxiliary() && spec.Framework != pb.Framework_FRAMEWORK_NONE {
		return role.Framework
	}
	return cmp.Or(role.GetFramework(), spec.GetFramework())
}

// rankGroup returns the group of a's task, or nil if the job has no auxiliary roles. An auxiliary
// task is a group of its own, so that its program does not act as a rank of the trainer.
func rankGroup(st *state.State, spec *pb.JobSpec, a *pb.Assignment) *pb.RankGroup {
	if !state.HasAuxiliaryRoles(spec) {
		return nil
	}
	t := a.Task
	if a.Role.GetAuxiliary() {
		return &pb.RankGroup{Size: 1, LocalSize: 1, RoleSize: 1, Host: taskHost(st, t)}
	}
	g := &pb.RankGroup{Host: a.Attempt.GetRendezvousHost(), Port: a.Attempt.GetRendezvousPort()}
	var firstRank int32 // rank of the role's first task
	for i, count := range state.AttemptRoleCounts(spec, a.Attempt) {
		if role := spec.Roles[i]; !role.Auxiliary {
			if g.Size == 0 && firstRank > 0 { // the first role of a service does not train
				first := st.Task(state.TaskID(t.JobId, t.Epoch, firstRank))
				g.Host, g.Port = taskHost(st, first), namedPort(st, first, role, taskconventions.RendezvousPortName)
			}
			if role.Name == t.Role {
				g.Rank, g.RoleSize = g.Size+t.Index, count
			}
			g.Size += count
		}
		firstRank += count
	}
	for other := range st.NodeTasks(t.NodeId) {
		if other.JobId == t.JobId && other.Epoch == t.Epoch && !state.IsAuxiliaryTask(spec, other) {
			if g.LocalSize++; other.Rank < t.Rank {
				g.LocalRank++
			}
		}
	}
	return g
}

// roleAddresses returns the hosts and named ports of each role in an attempt. It
// returns nil for a job with one role.
func roleAddresses(st *state.State, spec *pb.JobSpec, attempt *pb.Attempt) (all []*pb.RoleAddresses) {
	if len(spec.GetRoles()) < 2 {
		return nil
	}
	var firstRank int32
	for i, count := range state.AttemptRoleCounts(spec, attempt) {
		role, listed := spec.Roles[i], count
		r := &pb.RoleAddresses{Role: role.Name, PortNames: role.Ports, Truncated: !taskconventions.CanListPeers(count, len(role.Ports))}
		if r.Truncated {
			listed = 1
		}
		for index := range listed {
			t := st.Task(state.TaskID(attempt.GetJobId(), attempt.GetEpoch(), firstRank+index))
			r.Hosts = append(r.Hosts, taskHost(st, t))
			for _, name := range role.Ports {
				r.Ports = append(r.Ports, namedPort(st, t, role, name))
			}
		}
		all, firstRank = append(all, r), firstRank+count
	}
	return all
}
