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

// This file gives a job's tasks stable addresses for the job's services. The addresses are ports of
// the job's first task, whose shim forwards each connection to a gateway or to a replica.

// serviceAccess returns the addresses of j's services for the task t, or nil if j has no services.
func (c *Controller) serviceAccess(t *pb.Task, j *pb.Job) *pb.ServiceAccess {
	services := c.st.OwnedServices(j)
	if len(services) == 0 {
		return nil
	}
	first := c.st.Task(state.TaskID(t.JobId, t.Epoch, 0))
	access := &pb.ServiceAccess{}
	access.Key, _ = c.serviceKey(j.Id)
	forward := func(name string, targets ...string) (addr string) {
		port := namedPort(c.st, first, j.Spec.Roles[0], name)
		if port == 0 {
			return ""
		}
		if t.Rank == 0 {
			access.Forwards = append(access.Forwards, &pb.PortForward{Port: port, Targets: slices.DeleteFunc(targets, func(to string) bool { return to == "" })})
		}
		return rankaddr.Join(taskHost(c.st, first), port)
	}
	// The certificate of a gateway is not valid for a forwarded address.
	plain, encrypted := splitGateways(c.GatewayURLs())
	if access.GatewayUrl = "http://" + forward(subjobs.GatewayPort, plain...); len(plain) == 0 && encrypted != "" {
		access.GatewayUrl = encrypted
	}
	// Other queues on the host could reach the replicas of an isolated queue through a forwarded port.
	isolated := state.RulesForQueue(c.st, state.JobQueue(j.Spec)).Isolated != ""
	for i, service := range services {
		addrs := &pb.ServiceAddresses{Name: service.Serving.Owner.Name, JobId: service.Id}
		for slot, id := range service.Serving.Owner.Slots {
			if !isolated && slices.Contains(j.Spec.Roles[0].Ports, subjobs.ReplicaPort(i, slot)) {
				addrs.Replicas = append(addrs.Replicas, forward(subjobs.ReplicaPort(i, slot), routes.StartedReplicaAddr(c.st, id)))
			}
		}
		access.Services = append(access.Services, addrs)
	}
	return access
}

// splitGateways returns the addresses of the gateways that use plain HTTP, and the URL of one gateway
// that uses TLS.
func splitGateways(urls []string) (plain []string, encrypted string) {
	for _, text := range urls {
		switch u, err := url.Parse(text); {
		case err != nil:
		case u.Scheme == "http":
			plain = append(plain, u.Host)
		case encrypted == "":
			encrypted = text
		}
	}
	return plain, encrypted
}

// resendGateways updates the forwarded ports of all runs if the list of gateways has changed.
func (c *Controller) resendGateways() {
	if urls := c.GatewayURLs(); !slices.Equal(urls, c.services.gatewayURLs) {
		c.services.gatewayURLs = urls
		for id := range c.services.byID { // unordered: dirty sessions are sorted later
			c.notifyRunOwner(id)
		}
	}
}
