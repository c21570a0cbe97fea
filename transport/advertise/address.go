package advertise

import (
	"net/netip"
	"slices"
	"strings"
)

// This file holds the rules for choosing the advertised address. The functions are pure; tracker.go
// inspects the host and supplies the inputs.

// NetworkInterface describes a network interface of the host, such as a NIC, bond or bridge.
type NetworkInterface struct {
	Name    string
	Running bool // true if the link is up: a NIC has carrier, or a bridge has a member
	Addrs   []netip.Addr
}

// virtualInterfacePrefixes lists name prefixes of bridges and tunnels created by container
// runtimes, Kubernetes and hypervisors. Such interfaces typically have the same address on every
// host.
var virtualInterfacePrefixes = []string{"docker", "br-", "virbr", "podman", "cni", "flannel", "cali", "lxc", "lxd", "vnet", "veth", "kube", "weave", "nerdctl"}

// rankInterfaceAddrs returns the host's global unicast addresses, ordered by how likely other hosts
// can reach them. Running, non-virtual interfaces come first. Within each group, defaultSource
// comes first, and IPv4 precedes IPv6. defaultSource is the source address of the default route and
// may be the zero value.
func rankInterfaceAddrs(all []NetworkInterface, defaultSource netip.Addr) []netip.Addr {
	type candidate struct {
		addr netip.Addr
		rank int
	}
	var found []candidate
	for _, i := range all {
		for _, a := range i.Addrs {
			if a = a.Unmap(); !a.IsGlobalUnicast() {
				continue
			}
			c := candidate{addr: a}
			if !i.Running || slices.ContainsFunc(virtualInterfacePrefixes, func(prefix string) bool { return strings.HasPrefix(i.Name, prefix) }) {
				c.rank += 4
			}
			if a != defaultSource {
				c.rank += 2
			}
			if !a.Is4() {
				c.rank++
			}
			found = append(found, c)
		}
	}
	slices.SortStableFunc(found, func(a, b candidate) int { return a.rank - b.rank })
	addrs := make([]netip.Addr, len(found))
	for i, c := range found {
		addrs[i] = c.addr
	}
	return addrs
}

// chooseAddr returns the address to advertise when none is configured.
//
// last is the address that was advertised at the last contact with a server. chooseAddr keeps last
// while the host still has it, so that a multi-homed host does not switch addresses when the leader
// changes. Otherwise chooseAddr prefers the source address of the route to a server. sources has
// one entry per known server, with the zero value if there is no route. local is the result of
// localAddrs.
func chooseAddr(last netip.Addr, local, sources []netip.Addr) netip.Addr {
	if last.IsValid() && slices.Contains(local, last) {
		return last
	}
	best := netip.Addr{}
	for _, a := range sources {
		if a = a.Unmap(); a.IsValid() && !a.IsLoopback() {
			return a
		} else if a.IsValid() {
			best = a
		}
	}
	switch {
	case best.IsValid():
		return best // All known servers are on this host.
	case len(local) > 0:
		return local[0]
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}

// shouldChangeAddr reports whether the host must stop advertising current, given that the host has
// reached a server from the address source. last is the previously confirmed address.
func shouldChangeAddr(current, last netip.Addr, local []netip.Addr, source netip.Addr) bool {
	source = source.Unmap()
	switch {
	case !source.IsValid(), source == current:
		return false
	case source.IsLoopback():
		// The server is on this host, so source is not an address for remote peers.
		return !current.IsLoopback() && !slices.Contains(local, current)
	}
	return current != last || !slices.Contains(local, current)
}
