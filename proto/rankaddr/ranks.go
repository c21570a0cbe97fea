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

// Join returns the address of a port on host, like net.JoinHostPort.
func Join(host string, port int32) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + strconv.Itoa(int(port))
}
