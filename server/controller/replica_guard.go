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
	// The replicas of a job's services use their other ports among themselves, as for a KV cache transfer.
	hasPeers := state.RunOwnerID(j) != ""
	served := routes.ServedPorts(j.Spec.Service)
	for _, name := range role.GetPorts() {
		if name != subjobs.GuardPort && (!hasPeers || slices.Contains(served, name)) {
			guard.PrivatePorts = append(guard.PrivatePorts, namedPort(c.st, t, role, name))
		}
	}
	for other := range c.st.JobTasks(t.JobId, t.Epoch) {
		if other.NodeId != t.NodeId {
			guard.RankHosts = rankaddr.AppendTaskHosts(guard.RankHosts, c.st.Node(other.NodeId), true)
		} else if other.Id != t.Id {
			guard.SharesNode = true
		}
	}
	slices.Sort(guard.RankHosts)
	guard.RankHosts = slices.Compact(guard.RankHosts)
	return guard
}
