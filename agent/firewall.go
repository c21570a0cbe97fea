package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// This file checks whether a firewall blocks a failed rank from reaching rank 0, because frameworks
// report only a timeout in that case. The check opens one connection and sends no data.

// firewallProbeTimeout is how long the host of rank 0 has to accept or refuse the connection.
const firewallProbeTimeout = 2 * time.Second

// dialFunc opens a connection the same way that a task would.
type dialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// diagnoseFirewall returns a hint to append to the task's failure reason. It returns "" if the host
// of rank 0 is reachable or the task does not need to reach another host. A refused connection
// counts as reachable.
func diagnoseFirewall(ctx context.Context, dial dialFunc, a *pb.Assignment, node *pb.Node) string {
	at := a.GetAttempt()
	if at.GetWorldSize() < 2 || at.RendezvousPort == 0 || at.RendezvousHost == "" || at.RendezvousHost == rankaddr.Host(node) || a.GetTask().GetRank() == 0 {
		return ""
	}
	if g := a.GetGroup(); g != nil && g.Port != at.RendezvousPort { // the task does not connect to rank 0
		return ""
	}
	addr := net.JoinHostPort(at.RendezvousHost, strconv.Itoa(int(at.RendezvousPort)))
	ctx, cancel := context.WithTimeout(ctx, firewallProbeTimeout)
	defer cancel()
	conn, err := dial(ctx, "tcp", addr)
	if err == nil {
		_ = conn.Close()
		return ""
	}
	if !isFirewallError(err) {
		return ""
	}
	return fmt.Sprintf("node %s cannot reach rank 0 at %s; if there is a firewall between the hosts, allow TCP ports %d to %d in both directions",
		node.GetName(), addr, node.GetPortMin(), node.GetPortMax())
}

// isFirewallError reports whether a dial error suggests dropped or filtered packets rather than a
// closed port.
func isFirewallError(err error) bool {
	var netErr net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &netErr) && netErr.Timeout() || errors.Is(err, syscall.EHOSTUNREACH) ||
		errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EPERM)
}
