package agent

import (
	"context"
	"net"
	"time"

	"llmos/agent/serverconn"
)

// This file selects the addresses that HTTP and TCP probes connect to.

const loopbackAddr = "127.0.0.1"

// hostLookupTimeout limits the DNS lookup of this host's address.
const hostLookupTimeout = 2 * time.Second

// probeHosts returns the IP addresses at which probes reach the tasks. Gateways connect to the
// advertised host, so probes do the same if that host is local. Otherwise the host belongs to a NAT
// router or a proxy, which forwards to listenHost, the value of LLMOS_HOST. resolve returns the
// local addresses of a host.
func probeHosts(advertised, listenHost string, resolve func(host string) []string) []string {
	if ips := resolve(advertised); len(ips) > 0 {
		return ips
	}
	if net.IPv6unspecified.Equal(net.ParseIP(listenHost)) {
		return []string{loopbackAddr, net.IPv6loopback.String()}
	}
	if ips := resolve(listenHost); len(ips) > 0 {
		return ips
	}
	return []string{loopbackAddr}
}

// resolveLocalIPs returns the addresses of host that belong to this machine.
func resolveLocalIPs(host string) []string {
	ctx, cancel := context.WithTimeout(context.Background(), hostLookupTimeout)
	defer cancel()
	local, _ := serverconn.LocalIPs(ctx, host) // an unknown host has no local addresses
	return local
}
