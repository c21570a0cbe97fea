// Package rankaddr determines the addresses at which the tasks of a gang reach each other. The package
// is pure.
package rankaddr

import (
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// Host returns the host at which tasks on other nodes reach the tasks on n. That is the node's
// address on the task network if one is configured, and otherwise the agent's host.
func Host(n *pb.Node) string {
	if host := n.GetRanksHost(); host != "" {
		return host
	}
	addr := n.GetAddr()
	if i := strings.LastIndexByte(addr, ':'); i >= 0 {
		addr = addr[:i]
	}
	return strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")
}

// AppendTaskHosts appends every host at which the tasks on n may listen for other tasks, for a network policy.
// NCCL can use another address than Host, and Gloo can fall back to the agent's address. n may be nil.
func AppendTaskHosts(hosts []string, n *pb.Node) []string {
	own := Host(n)
	if own == "" {
		return hosts
	}
	hosts = append(hosts, own)
	if n.TaskNetwork != nil && n.RanksHost != "" {
		hosts = append(hosts, Host(&pb.Node{Addr: n.Addr}))
	}
	for _, i := range n.TaskNetwork.GetInterfaces() {
		if i.Address != own {
			hosts = append(hosts, i.Address)
		}
	}
	return hosts
}

// Join returns the address of a port on host, like net.JoinHostPort.
func Join(host string, port int32) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + strconv.Itoa(int(port))
}
