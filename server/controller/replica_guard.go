package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/subjobs"
	"llmos/server/gateway/routes"
)

// replicaGuard returns Assignment.guard for the task t of j, or nil if j is not a replica with a guard.
func (c *Controller) replicaGuard(t *pb.Task, j *pb.Job, role *pb.RoleSpec) *pb.ReplicaGuard {
	if j.Replica == nil || !subjobs.HasGuard(j.Spec) {
		return nil
	}
	guard := &pb.ReplicaGuard{}
	if t.Rank == 0 && c.cfg.AttemptKey != nil {
		guard.Port = namedPort(c.st, t, role, subjobs.GuardPort)
		guard.Key = routes.GuardKey(c.cfg.AttemptKey, t)
	}
	guard.PrivatePorts = privatePorts(c.st, t, j)
	// RankHosts has each remote host, and a HOST:PORT entry for each private port on that host.
	for other := range c.st.JobTasks(t.JobId, t.Epoch) {
		if other.NodeId == t.NodeId {
			continue
		}
		ports := privatePorts(c.st, other, j)
		for _, host := range rankaddr.AppendTaskHosts(nil, c.st.Node(other.NodeId), true) {
			guard.RankHosts = append(guard.RankHosts, host)
			for _, port := range ports {
				guard.RankHosts = append(guard.RankHosts, rankaddr.Join(host, port))
			}
		}
	}
	slices.Sort(guard.RankHosts)
	guard.RankHosts = slices.Compact(guard.RankHosts)
	return guard
}

// privatePorts returns the ports of the task t of the replica j that only the replica's ranks may reach directly.
func privatePorts(st *state.State, t *pb.Task, j *pb.Job) (ports []int32) {
	// The replicas of a job's services use their other ports among themselves, as for a KV cache transfer.
	hasPeers := state.RunOwnerID(j) != ""
	served := routes.ServedPorts(j.Spec.Service)
	role := taskRole(j, t)
	for _, name := range role.GetPorts() {
		if name != subjobs.GuardPort && (!hasPeers || slices.Contains(served, name)) {
			ports = append(ports, namedPort(st, t, role, name))
		}
	}
	return ports
}
