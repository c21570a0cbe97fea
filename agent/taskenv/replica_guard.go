package taskenv

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file configures the guard of a replica's task.

// canFilterPorts reports whether the shim is certain to block direct connections.
// A Docker or Podman container may turn out to have no v2 cgroup.
func (s Site) canFilterPorts(a *pb.Assignment) bool {
	return s.Node != nil && s.Node().GetIsolatesQueues() && !s.usesDockerOrPodman(a)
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
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", a.GetTask().GetJobId(), a.GetTask().GetEpoch()))
	private.Attempt = binary.LittleEndian.Uint64(sum[:])
	for _, port := range guard.PrivatePorts {
		private.Ports = append(private.Ports, int(port))
	}
	for name, ports := range portsByHost(guard.RankHosts) {
		hosts, _ := resolveHosts([]string{name})
		for _, host := range hosts {
			if host.Port() != 0 { // a name server
				continue
			}
			private.Hosts = append(private.Hosts, host.Addr())
			for _, port := range ports {
				private.RemotePorts = append(private.RemotePorts, netip.AddrPortFrom(host.Addr(), port))
			}
		}
	}
}

// portsByHost groups entries of the form HOST or HOST:PORT.
func portsByHost(entries []string) map[string][]uint16 {
	ports := map[string][]uint16{}
	for _, entry := range entries {
		if host, text, err := net.SplitHostPort(entry); err == nil {
			port, _ := strconv.ParseUint(text, 10, 16) // the leader formats the port
			ports[host] = append(ports[host], uint16(port))
		} else if ports[entry] == nil {
			ports[entry] = []uint16{}
		}
	}
	return ports
}
