package taskenv

import (
	"cmp"
	"net"
	"strconv"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file configures the guard of a replica's task.

// canFilterPorts reports whether the shim is certain to block direct connections before the program starts.
// The cgroup of a Docker or Podman container exists only once the container runs.
func (s Site) canFilterPorts(a *pb.Assignment) bool {
	if s.Node == nil || !s.Node().GetIsolatesQueues() {
		return false
	}
	if !RunsInContainer(a) {
		return true
	}
	apptainer, _ := s.apptainerForImage(a.GetRole().GetImage()) // configureContainer reports the error
	return apptainer != ""
}

// listenHost returns the value of LLMOS_HOST.
func (s Site) listenHost(a *pb.Assignment) string {
	if a.GetGuard() == nil || s.canFilterPorts(a) || net.ParseIP(s.Host).IsLoopback() {
		return s.Host
	}
	return "127.0.0.1"
}

// configureGuard configures the task of a replica. The host of a rank whose name does not resolve is blocked.
func (s Site) configureGuard(a *pb.Assignment, spec *exec.Spec) {
	guard := a.GetGuard()
	if guard == nil {
		return
	}
	spec.Guard.OnLoopback = !s.canFilterPorts(a)
	spec.Guard.ServicePort = NamedPorts(a)[cmp.Or(a.GetService().GetPort(), "http")]
	spec.Guard.MayStayOpen = net.ParseIP(s.Host).IsLoopback()
	if guard.Port != 0 {
		spec.Guard.Addr = net.JoinHostPort(s.Host, strconv.Itoa(int(guard.Port)))
		spec.Guard.Key = guard.Key
	}
	private := &spec.Guard.Private
	private.LocalTasks = guard.SharesNode
	for _, port := range guard.PrivatePorts {
		private.Ports = append(private.Ports, int(port))
	}
	hosts, _ := resolveHosts(guard.RankHosts)
	for _, host := range hosts {
		if host.Port() == 0 { // the other entries are name servers
			private.Hosts = append(private.Hosts, host.Addr())
		}
	}
}
