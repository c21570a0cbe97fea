package setup

import (
	"net/netip"
	"slices"
	"strings"

	"llmos/proto/fault"
)

// This file chooses the address at which the other hosts reach a host.

// localInterfacePrefixes are the name prefixes of interfaces that lead only to a host's own
// containers and virtual machines.
var localInterfacePrefixes = []string{"docker", "br-", "virbr", "podman", "cni", "flannel", "cali", "lxc", "lxd", "kube"}

// chooseAddress returns the address of h for cluster traffic. network is the value of --network.
// servers are the addresses of the cluster's existing servers.
func chooseAddress(h *Host, hosts []*Host, network string, servers []netip.Addr) (netip.Addr, *fault.Error) {
	if h.Address.IsValid() {
		return h.Address, nil
	}
	wanted, _ := netip.ParsePrefix(network)
	var best netip.Addr
	var all []string
	bestScore := -1
	for _, a := range h.addrs {
		ip := a.prefix.Addr()
		all = append(all, a.nic+" "+a.prefix.String())
		if network != "" && a.nic != network && !wanted.Contains(ip) {
			continue
		}
		duplicate, shared := false, true
		for _, other := range hosts {
			if other != h {
				duplicate = duplicate || slices.ContainsFunc(other.addrs, func(b interfaceAddr) bool { return b.prefix.Addr() == ip })
				shared = shared && slices.ContainsFunc(other.addrs, func(b interfaceAddr) bool { return a.prefix.Contains(b.prefix.Addr()) })
			}
		}
		local := slices.ContainsFunc(localInterfacePrefixes, func(prefix string) bool { return strings.HasPrefix(a.nic, prefix) })
		if duplicate || local && network == "" && a.nic != h.defaultNIC {
			continue
		}
		score := 0
		// The criteria are in order of importance.
		for _, met := range []bool{slices.ContainsFunc(servers, a.prefix.Contains), ip.Is4(), ip.IsPrivate(), shared, a.nic == h.defaultNIC} {
			if score *= 2; met {
				score++
			}
		}
		if score > bestScore {
			best, bestScore = ip, score
		}
	}
	if best.IsValid() {
		return best, nil
	}
	where := "for cluster traffic"
	if network != "" {
		where = "in the network " + network
	}
	return best, invalidf("the host has no unique address %s; its addresses are [%s]", where, strings.Join(all, ", ")).
		Hint("set --network to an interface or a CIDR range that all hosts have, or set address=IP in a hosts file")
}
