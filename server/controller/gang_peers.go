package controller

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// peersByFramework returns the peers for each framework of a job's roles that needs the full peer list. t
// is any task of the attempt.
func peersByFramework(st *state.State, spec *pb.JobSpec, t *pb.Task) (all []*pb.FrameworkPeers) {
	for _, framework := range []pb.Framework{pb.Framework_FRAMEWORK_TENSORFLOW, pb.Framework_FRAMEWORK_MPI, pb.Framework_FRAMEWORK_RAY} {
		if slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return roleFramework(spec, r) == framework }) {
			all = append(all, &pb.FrameworkPeers{Framework: framework, Peers: gangPeers(st, t, framework)})
		}
	}
	return all
}

// gangPeers returns the addresses of an attempt's training tasks, in rank order. Each address uses the
// role's port that is named after the framework.
func gangPeers(st *state.State, t *pb.Task, framework pb.Framework) []*pb.Peer {
	name := strings.ToLower(strings.TrimPrefix(framework.String(), "FRAMEWORK_"))
	roles := map[string]*pb.RoleSpec{}
	for _, r := range st.Job(t.JobId).GetSpec().GetRoles() {
		roles[r.Name] = r
	}
	var peers []*pb.Peer
	for other := range st.JobTasks(t.JobId, t.Epoch) {
		if role := roles[other.Role]; !role.GetAuxiliary() {
			peer := &pb.Peer{Role: other.Role, Index: other.Index, Host: taskHost(st, other), Port: namedPort(st, other, role, name)}
			if all := st.Node(other.NodeId).GetTaskNetwork().GetInterfaces(); len(all) > 0 && framework == pb.Framework_FRAMEWORK_RAY {
				peer.Interface = all[0].Name
			}
			peers = append(peers, peer)
		}
	}
	return peers
}

func taskHost(st *state.State, t *pb.Task) string { return rankaddr.Host(st.Node(t.GetNodeId())) }

// namedPort returns the number of a task's named port, or 0 if the task has no such port.
func namedPort(st *state.State, t *pb.Task, role *pb.RoleSpec, name string) int32 {
	allocation := st.Allocation(t.GetId())
	ports := allocation.GetPorts()
	if allocation.GetHoldsRendezvous() && len(ports) > 0 {
		ports = ports[1:]
	}
	if i := slices.Index(role.GetPorts(), name); i >= 0 && i < len(ports) {
		return ports[i]
	}
	return 0
}

// siblingDeviceIDs returns the IDs of the devices that other tasks of the same attempt hold on the
// task's node. It returns nil if the task has no devices.
func siblingDeviceIDs(st *state.State, a *pb.Assignment) (ids []string) {
	if a.Attempt.GetWorldSize() < 2 || len(a.Allocation.GetDevices()) == 0 {
		return nil
	}
	for other := range st.NodeTasks(a.Task.NodeId) {
		if other.JobId == a.Task.JobId && other.Epoch == a.Task.Epoch && other.Id != a.Task.Id {
			for _, g := range st.Allocation(other.Id).GetDevices() {
				ids = append(ids, g.DeviceId)
			}
		}
	}
	return ids
}
