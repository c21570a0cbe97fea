// Package tasknet decides which network interface the tasks of a node use for NCCL and Gloo. See
// "Network interface" in agent/taskenv/DESIGN.md. Only read.go and monitor.go do I/O.
package tasknet

import (
	"net/netip"
	"slices"
	"strings"
)

// This file reproduces how NCCL and Gloo get from an interface name to an address.

// Values of NCCL_SOCKET_FAMILY.
const (
	familyIPv4 = "AF_INET"
	familyIPv6 = "AF_INET6"
)

// Address is an address of a running network interface.
type Address struct {
	Interface string       // the label for an IPv4 address that has one, such as eth0:1
	Prefix    netip.Prefix // the address and the length of its subnet
}

// IP returns the address without its subnet.
func (a Address) IP() netip.Addr { return a.Prefix.Addr() }

func (a Address) family() string {
	if a.IP().Is4() {
		return familyIPv4
	}
	return familyIPv6
}

// device returns the interface's name without the suffix of a label.
func (a Address) device() string {
	name, _, _ := strings.Cut(a.Interface, ":")
	return name
}

// SelectNCCL returns the addresses on which NCCL listens for the given values of NCCL_SOCKET_IFNAME and
// NCCL_SOCKET_FAMILY. all must be in the order of getifaddrs(3). The rules are those of
// ncclFindInterfaces in NCCL's src/misc/socket.cc.
func SelectNCCL(all []Address, names, family string) []Address {
	patterns := []string{names}
	if len(names) < 2 {
		patterns = []string{"ib", "^docker,lo,virbr", "docker", "lo", "virbr"}
	}
	for _, pattern := range patterns {
		if found := firstAddresses(all, pattern, family); len(found) > 0 {
			return found
		}
	}
	return nil
}

// firstAddresses returns the first address of each interface that matches an NCCL pattern.
func firstAddresses(all []Address, pattern, family string) (found []Address) {
	pattern, isExclusion := strings.CutPrefix(pattern, "^")
	pattern, isExact := strings.CutPrefix(pattern, "=")
	names := strings.Split(pattern, ",")
	isOneFamily := family == familyIPv4 || family == familyIPv6
	for _, a := range all {
		if isOneFamily && a.family() != family || a.IP() == netip.IPv6Loopback() {
			continue
		}
		isListed := slices.ContainsFunc(names, func(name string) bool {
			name, _, _ = strings.Cut(name, ":") // NCCL reads the rest as a port
			return name == a.Interface || !isExact && name != "" && strings.HasPrefix(a.Interface, name)
		})
		isFirst := !slices.ContainsFunc(found, func(other Address) bool { return other.Interface == a.Interface })
		if isListed != isExclusion && isFirst {
			found = append(found, a)
		}
	}
	return found
}

// SelectGloo returns the address on which Gloo listens for a value of GLOO_SOCKET_IFNAME. Gloo has no
// setting for the family; see lookupAddrForIface in its gloo/transport/tcp/device.cc.
func SelectGloo(all []Address, name string) (_ Address, found bool) {
	i := slices.IndexFunc(all, func(a Address) bool { return a.Interface == name })
	if i < 0 {
		return Address{}, false
	}
	return all[i], true
}
