package taskenv

import (
	"net/netip"

	pb "llmos/proto/llmos/v1"
)

// ServiceHost returns the address on which the tasks of a service listen. Gateways connect to the
// node's advertised address. If that is an IPv6 address, ServiceHost replaces 0.0.0.0 with "::",
// because most programs accept only IPv4 connections on 0.0.0.0.
func (s Site) ServiceHost() string {
	var node *pb.Node
	if s.Node != nil {
		node = s.Node()
	}
	if addr, err := netip.ParseAddrPort(node.GetAddr()); err == nil && addr.Addr().Unmap().Is6() && s.Host == "0.0.0.0" {
		return "::"
	}
	return s.Host
}
