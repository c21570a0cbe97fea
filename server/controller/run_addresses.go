package controller

import (
	"net/url"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/subjobs"
	"llmos/server/gateway/routes"
)

// This file gives a job's tasks stable addresses for the job's services. The shim of each task
// forwards one port to the gateways. The shim of the job's first task also forwards ports to the replicas.

// serviceAccess returns the addresses of j's services for the task t, or nil if j has no services.
func (c *Controller) serviceAccess(t *pb.Task, j *pb.Job) *pb.ServiceAccess {
	services := c.st.OwnedServices(j)
	if len(services) == 0 {
		return nil
	}
	first := c.st.Task(state.TaskID(t.JobId, t.Epoch, 0))
	access := &pb.ServiceAccess{}
	access.Key, _ = c.serviceKey(j.Id)
	forward := func(from *pb.Task, name string, to *pb.PortForward) (addr string) {
		to.Port = namedPort(c.st, from, taskRole(j, from), name)
		if to.Port == 0 {
			return ""
		}
		if t.Rank == from.GetRank() {
			access.Forwards = append(access.Forwards, to)
		}
		return rankaddr.Join(taskHost(c.st, from), to.Port)
	}
	// The shim encrypts the connections to the gateways, so the tasks need no CA file.
	gateways := &pb.PortForward{Targets: gatewayAddrs(c.GatewayURLs()), GatewayCa: c.gatewayCA()}
	// The task uses its own shim, so that the key does not leave the host unencrypted.
	addr := forward(t, subjobs.GatewayPort, gateways)
	if addr == "" { // a job from before state version 11 has the port only in its first role
		addr = forward(first, subjobs.GatewayPort, gateways)
	}
	access.GatewayUrl = "http://" + addr
	// Other queues on the host could reach the replicas of an isolated queue through a forwarded port.
	isolated := state.RulesForQueue(c.st, state.JobQueue(j.Spec)).Isolated != ""
	for i, service := range services {
		addrs := &pb.ServiceAddresses{Name: service.Serving.Owner.Name, JobId: service.Id}
		for slot, id := range service.Serving.Owner.Slots {
			if !isolated && slices.Contains(j.Spec.Roles[0].Ports, subjobs.ReplicaPort(i, slot)) {
				to := &pb.PortForward{}
				if t.Rank == 0 { // the other tasks need only the address
					to = c.forwardToReplica(id)
				}
				addrs.Replicas = append(addrs.Replicas, forward(first, subjobs.ReplicaPort(i, slot), to))
			}
		}
		access.Services = append(access.Services, addrs)
	}
	if slices.ContainsFunc(access.Forwards, func(f *pb.PortForward) bool { return f.Guard != nil }) {
		access.ClientHosts = runHosts(c.st, j)
	}
	return access
}

// taskRole returns the role of the task t of j, or nil if j has no such role.
func taskRole(j *pb.Job, t *pb.Task) *pb.RoleSpec {
	for _, role := range j.GetSpec().GetRoles() {
		if role.Name == t.GetRole() {
			return role
		}
	}
	return nil
}

// forwardToReplica returns a forward without its port. The forward has no target until the replica has started.
func (c *Controller) forwardToReplica(id string) *pb.PortForward {
	addr := routes.StartedReplicaAddr(c.st, id)
	if addr == "" {
		return &pb.PortForward{}
	}
	return &pb.PortForward{Targets: []string{addr}, Guard: routes.GuardAccess(c.st, c.st.Job(id), c.cfg.AttemptKey)}
}

// runHosts returns the sorted addresses from which the tasks of j and of its replicas can connect.
func runHosts(st *state.State, j *pb.Job) (hosts []string) {
	for _, job := range slices.AppendSeq([]*pb.Job{j}, replicasAndSpares(st, j.Id)) {
		for t := range st.JobTasks(job.Id, placedEpoch(job)) {
			hosts = rankaddr.AppendTaskHosts(hosts, st.Node(t.NodeId), true)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// gatewayAddrs returns the HOST:PORT of each URL.
func gatewayAddrs(urls []string) (addrs []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil && u.Host != "" {
			addrs = append(addrs, u.Host)
		}
	}
	return addrs
}

func (c *Controller) gatewayCA() string {
	if c.cfg.GatewayCA == nil {
		return ""
	}
	return c.cfg.GatewayCA()
}

// resendGateways updates the forwarded ports of all runs if the gateways or their CAs have changed.
func (c *Controller) resendGateways() {
	if urls, ca := c.GatewayURLs(), c.gatewayCA(); !slices.Equal(urls, c.services.gatewayURLs) || ca != c.services.gatewayCA {
		c.services.gatewayURLs, c.services.gatewayCA = urls, ca
		for id := range c.services.byID { // unordered: dirty sessions are sorted later
			owner := c.st.Job(state.RunOwnerID(c.st.Job(id)))
			for t := range c.st.JobTasks(owner.GetId(), owner.GetEpoch()) {
				if s := c.sessions[t.NodeId]; s != nil {
					c.markSessionDirty(s)
				}
			}
		}
	}
}
