package tasknet

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
)

// This file chooses the settings that lead NCCL and Gloo to the node's network.

// Host describes a node's network, and the node's own settings for it.
type Host struct {
	Addresses   []Address  // in the order of getifaddrs(3)
	AgentIP     netip.Addr // the agent's advertised address; invalid if it is unknown
	Uplink      string     // the interface that leads to the servers; may be empty
	TaskNetwork string     // the value of --task-network
	Flags       Settings   // from --task-env and the agent's environment
	Conf        Settings   // from HostConfPath
}

// Choice is the network that a task uses. An empty setting leaves the decision to the library.
type Choice struct {
	NCCLInterface string     // NCCL_SOCKET_IFNAME
	NCCLFamily    string     // NCCL_SOCKET_FAMILY
	GlooInterface string     // GLOO_SOCKET_IFNAME
	IP            netip.Addr // the node's address for other tasks; invalid if no interface has it

	Source    string    // the origin of NCCLInterface, for messages
	Listeners []Address // the addresses on which NCCL listens
	Problem   string    // why NCCL does not use the chosen network; empty if it does
	Remedy    string
}

// Values of Choice.Source.
const (
	sourceJob         = "the job"
	sourceFlags       = "the agent's settings"
	sourceTaskNetwork = "--task-network"
	sourceUser        = "the user's NCCL configuration"
	sourceAgent       = "the agent's address"
)

// Choose returns the network of a task. The job's settings come first, then the agent's flags, then the
// NCCL configuration of the user and of the host, and last the interface of the agent's address.
func (h Host) Choose(job, user Settings) Choice {
	const names, family = taskconventions.EnvNCCLInterface, taskconventions.EnvNCCLFamily
	target, isTaskNetwork := AddressIn(h.Addresses, h.TaskNetwork)
	if !isTaskNetwork {
		target = h.agentAddress()
	}
	c := Choice{IP: target.IP(), GlooInterface: h.chooseForGloo(target), NCCLFamily: cmp.Or(job[family], h.Flags[family])}
	configuredFamily := cmp.Or(user[family], h.Conf[family])
	switch {
	case job[names] != "":
		c.NCCLInterface, c.Source = job[names], sourceJob
	case h.Flags[names] != "":
		c.NCCLInterface, c.Source = h.Flags[names], sourceFlags
	case isTaskNetwork:
		c.Source = sourceTaskNetwork
	case user[names] != "":
		c.NCCLInterface, c.Source = user[names], sourceUser
	case h.Conf[names] != "":
		c.NCCLInterface, c.Source = h.Conf[names], HostConfPath
	default:
		c.Source = sourceAgent
	}
	if c.Source != sourceTaskNetwork {
		c.NCCLFamily = cmp.Or(c.NCCLFamily, configuredFamily)
	}
	if c.NCCLInterface == "" {
		h.detectForNCCL(&c, target, configuredFamily)
	}
	c.Listeners = SelectNCCL(h.Addresses, c.NCCLInterface, cmp.Or(c.NCCLFamily, configuredFamily))
	h.checkChoice(&c, isTaskNetwork)
	return c
}

// AddressIn returns the host's address in network, which is an interface name, an address or a prefix.
func AddressIn(all []Address, network string) (_ Address, found bool) {
	wanted, err := netip.ParsePrefix(network)
	if ip, ipErr := netip.ParseAddr(network); ipErr == nil {
		wanted, err = netip.PrefixFrom(ip, ip.BitLen()), nil
	}
	for _, a := range all {
		isNamed := err != nil && (a.Interface == network || a.device() == network)
		if !a.IP().IsLinkLocalUnicast() && (isNamed || wanted.Contains(a.IP())) {
			return a, true
		}
	}
	return Address{}, false
}

// agentAddress returns the zero Address if no interface has the agent's address, as behind NAT.
func (h Host) agentAddress() Address {
	i := slices.IndexFunc(h.Addresses, func(a Address) bool { return a.IP() == h.AgentIP })
	if i < 0 {
		return Address{}
	}
	return h.Addresses[i]
}

// isOnLoopback reports whether an address for other hosts is on the loopback interface, as in a routed fabric.
func isOnLoopback(a Address) bool { return a.device() == "lo" && !a.IP().IsLoopback() }

// sharesNetwork reports whether the hosts that reach target also reach a.
func sharesNetwork(a, target Address) bool {
	return a.IP() == target.IP() || target.Prefix.Contains(a.IP()) || a.Prefix.Contains(target.IP())
}

// substitutes returns the addresses that can stand for target, best first.
func (h Host) substitutes(target Address) (all []Address) {
	if !target.IP().IsValid() {
		return nil
	}
	add := func(isSuitable func(Address) bool) {
		for _, a := range h.Addresses {
			if isSuitable(a) {
				all = append(all, a)
			}
		}
	}
	all = append(all, target)
	add(func(a Address) bool { return a.device() == target.device() && sharesNetwork(a, target) })
	add(func(a Address) bool { return a.device() != target.device() && sharesNetwork(a, target) })
	if isOnLoopback(target) {
		add(func(a Address) bool { return a.device() == h.Uplink && a.IP().IsGlobalUnicast() })
	}
	return all
}

// detectForNCCL sets the interface, and if necessary the family, with which NCCL listens on the network of
// target. It keeps a family that c already has. Without one, NCCL reads configuredFamily itself.
func (h Host) detectForNCCL(c *Choice, target Address, configuredFamily string) {
	for _, a := range h.substitutes(target) {
		name := "=" + a.device() // NCCL matches a prefix of the name without the "="
		for _, family := range []string{c.NCCLFamily, cmp.Or(c.NCCLFamily, a.family())} {
			if slices.Equal(SelectNCCL(h.Addresses, name, cmp.Or(family, configuredFamily)), []Address{a}) {
				c.NCCLInterface, c.NCCLFamily = name, family
				return
			}
		}
	}
	if !target.IP().IsValid() {
		return
	}
	c.NCCLInterface = "=" + target.device()
	if fixed := c.NCCLFamily; fixed != "" && fixed != target.family() {
		// The family is a deliberate setting, so any address for other hosts is right.
		if found := SelectNCCL(h.Addresses, c.NCCLInterface, fixed); len(found) > 0 && found[0].IP().IsGlobalUnicast() {
			return
		}
	}
	c.Problem = fmt.Sprintf("NCCL cannot use %s, because it takes only the first address of %s", target.IP(), target.device())
	c.Remedy = fmt.Sprintf("start the agent with --task-network and an interface whose first address the other nodes reach, "+
		"or make %s the first address of an interface", target.IP())
}

// chooseForGloo returns the interface with which Gloo listens on the network of target. If there is none,
// Gloo uses the agent's network.
func (h Host) chooseForGloo(target Address) string {
	for _, a := range slices.Concat(h.substitutes(target), h.substitutes(h.agentAddress())) {
		if first, _ := SelectGloo(h.Addresses, a.Interface); first == a {
			return a.Interface
		}
	}
	return target.Interface
}

// containerBridgePrefixes start the names of the bridges of Docker, Podman, CNI and libvirt.
var containerBridgePrefixes = []string{"docker", "br-", "podman", "cni", "virbr"}

// isHostLocal reports whether an address is link-local, or belongs to a bridge for local containers.
func isHostLocal(a Address) bool {
	isBridge := slices.ContainsFunc(containerBridgePrefixes, func(prefix string) bool { return strings.HasPrefix(a.Interface, prefix) })
	return isBridge || a.IP().IsLinkLocalUnicast()
}

// checkChoice reports the settings that do not work on this host.
func (h Host) checkChoice(c *Choice, isTaskNetwork bool) {
	isNamed := c.Source != sourceAgent && c.Source != sourceTaskNetwork
	isRemote := !c.IP.IsLoopback()
	local := slices.IndexFunc(c.Listeners, func(a Address) bool { return a.IP() != c.IP && isHostLocal(a) })
	switch {
	case len(c.Listeners) == 0 && c.NCCLInterface != "":
		settings := strings.TrimSpace(c.NCCLInterface + " " + c.NCCLFamily)
		c.Problem = fmt.Sprintf("NCCL finds no running interface for %s, which comes from %s", settings, c.Source)
		c.Remedy = "correct NCCL_SOCKET_IFNAME or NCCL_SOCKET_FAMILY, or bring the interface up"
	case isNamed && isRemote && len(c.Listeners) > 0 && c.Listeners[0].IP().IsLoopback():
		c.Problem = fmt.Sprintf("NCCL listens on %s, because %s selects the loopback interface", c.Listeners[0].IP(), c.Source)
		c.Remedy = "set NCCL_SOCKET_IFNAME to an interface that the other nodes reach"
	case isNamed && isRemote && local >= 0:
		a := c.Listeners[local]
		c.Problem = fmt.Sprintf("%s lets NCCL use %s (%s), which other hosts cannot reach", c.Source, a.Interface, a.IP())
		c.Remedy = "set NCCL_SOCKET_IFNAME to only the interfaces that the other nodes reach"
	case h.TaskNetwork != "" && !isTaskNetwork:
		c.Problem = fmt.Sprintf("no running interface matches --task-network %s, so tasks use %s", h.TaskNetwork, c.Source)
		c.Remedy = "correct --task-network, or bring the interface up"
	}
}

// Describe returns the interfaces and addresses on which NCCL listens, such as "eth0 (10.0.0.5)".
func (c Choice) Describe() string {
	var texts []string
	for _, a := range c.Listeners {
		texts = append(texts, fmt.Sprintf("%s (%s)", a.Interface, a.IP()))
	}
	return strings.Join(texts, ", ")
}
