package taskenv

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
)

// allowedHostsLookupTimeout limits the DNS lookups for a task's allowed hosts.
const allowedHostsLookupTimeout = 10 * time.Second

const dnsPort = 53

// allowedNetworkHosts returns the addresses that the queue's network policy allows a task to reach,
// or nil if there is no restriction. The list includes this host and, if any allowed host is a DNS
// name, the name servers. A name that does not resolve now stays unreachable.
func (s Site) allowedNetworkHosts(a *pb.Assignment) []netip.AddrPort {
	if reach := a.GetNetwork(); reach == pb.NetworkReach_NETWORK_REACH_UNSPECIFIED || reach == pb.NetworkReach_NETWORK_REACH_ALL {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), allowedHostsLookupTimeout)
	defer cancel()
	found, named := []netip.AddrPort{netip.AddrPortFrom(netip.IPv6Loopback(), 0)}, false
	for _, host := range append([]string{s.Host, rendezvousHost(a.GetAttempt().GetRendezvousHost())}, a.GetReachable()...) {
		if ip, err := netip.ParseAddr(host); err == nil {
			found = append(found, netip.AddrPortFrom(ip, 0))
			continue
		}
		if host == "" {
			continue
		}
		named = true
		ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		for _, ip := range ips {
			found = append(found, netip.AddrPortFrom(ip.Unmap(), 0))
		}
	}
	if named {
		text, _ := os.ReadFile("/etc/resolv.conf")
		found = append(found, parseNameServers(string(text))...)
	}
	return found
}

// parseNameServers returns the name servers in the text of a resolv.conf(5) file.
func parseNameServers(text string) (servers []netip.AddrPort) {
	for line := range strings.Lines(text) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[0] == "nameserver" {
			if ip, err := netip.ParseAddr(fields[1]); err == nil {
				servers = append(servers, netip.AddrPortFrom(ip, dnsPort))
			}
		}
	}
	return servers
}
