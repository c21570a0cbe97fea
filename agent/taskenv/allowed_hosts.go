package taskenv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// allowedHostsLookupTimeout limits the DNS lookups for a task's allowed hosts.
const allowedHostsLookupTimeout = 10 * time.Second

const dnsPort = 53

// allowedNetworkHosts returns the addresses that the queue's network policy allows a task to reach,
// or nil if there is no restriction. The list includes this host and, if any allowed host is a DNS
// name, the name servers. A name that does not resolve now stays unreachable.
func (s Site) allowedNetworkHosts(a *pb.Assignment) []netip.AddrPort {
	if !hasNetworkPolicy(a) {
		return nil
	}
	found, _ := resolveHosts(append([]string{"::1", s.Host, rendezvousHost(a.GetAttempt().GetRendezvousHost())}, a.GetReachable()...))
	return found
}

func hasNetworkPolicy(a *pb.Assignment) bool {
	reach := a.GetNetwork()
	return reach != pb.NetworkReach_NETWORK_REACH_UNSPECIFIED && reach != pb.NetworkReach_NETWORK_REACH_ALL
}

// ErrUnresolvedPeer means that the name of a peer's host did not resolve.
var ErrUnresolvedPeer = errors.New("cannot resolve the host of a peer")

// WritePeerHosts records the addresses of a task's peers for the task's shim. If the error is
// ErrUnresolvedPeer, the addresses of the other peers are recorded.
func WritePeerHosts(taskDir string, peers *pb.PeerHosts) error {
	found, lookupErr := resolveHosts(peers.GetHosts())
	if err := exec.SetPeerHosts(taskDir, found); err != nil {
		return err
	}
	if lookupErr != nil {
		return fmt.Errorf("%w: %w", ErrUnresolvedPeer, lookupErr)
	}
	return nil
}

// WriteAttemptHosts records the allowed hosts for a task that inherits the processes of another task.
func (s Site) WriteAttemptHosts(a *pb.Assignment) error {
	return exec.SetAttemptHosts(s.TaskDir(a.GetTask().GetId()), s.allowedNetworkHosts(a))
}

// resolveHosts returns the addresses of the hosts that resolve, and the first lookup error. If any
// host is a DNS name, the result includes the name servers.
func resolveHosts(hosts []string) (found []netip.AddrPort, lookupErr error) {
	ctx, cancel := context.WithTimeout(context.Background(), allowedHostsLookupTimeout)
	defer cancel()
	named := false
	for _, host := range hosts {
		if ip, err := netip.ParseAddr(host); err == nil {
			found = append(found, netip.AddrPortFrom(ip, 0))
			continue
		}
		if host == "" {
			continue
		}
		named = true
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		lookupErr = cmp.Or(lookupErr, err)
		for _, ip := range ips {
			found = append(found, netip.AddrPortFrom(ip.Unmap(), 0))
		}
	}
	if named {
		text, _ := os.ReadFile("/etc/resolv.conf")
		found = append(found, parseNameServers(string(text))...)
	}
	return found, lookupErr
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
