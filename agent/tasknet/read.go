package tasknet

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"llmos/proto/taskconventions"
)

// lookupTimeout limits the DNS lookups of one ReadHost.
const lookupTimeout = time.Second

// MaxConfBytes limits the part of an NCCL configuration file that llmos reads.
const MaxConfBytes = 64 << 10

// agentVariables are the variables that tasks get from the agent's own environment.
var agentVariables = []string{taskconventions.EnvGlooInterface, taskconventions.EnvNCCLInterface, taskconventions.EnvNCCLFamily, taskconventions.EnvVLLMHost}

// Config holds the agent's settings that concern the tasks' network.
type Config struct {
	AgentHost   string          // the advertised name or address
	TaskNetwork string          // the value of --task-network
	TaskEnv     []string        // the values of --task-env
	Servers     func() []string // returns the servers' addresses; may be nil
}

// ReadHost describes the network of this host.
func ReadHost(ctx context.Context, cfg Config) (Host, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	h := Host{TaskNetwork: cfg.TaskNetwork, Flags: readFlags(cfg.TaskEnv), Conf: ParseConf(readHostConf())}
	var err error
	if h.Addresses, err = ReadAddresses(); err != nil {
		return h, err
	}
	ips := lookUp(ctx, cfg.AgentHost)
	if i := slices.IndexFunc(h.Addresses, func(a Address) bool { return slices.Contains(ips, a.IP()) }); i >= 0 {
		h.AgentIP = h.Addresses[i].IP()
	}
	// Debian resolves the host's own name to 127.0.1.1, which no interface has.
	isAlias := !h.AgentIP.IsValid() && slices.ContainsFunc(ips, netip.Addr.IsLoopback)
	if isAlias || slices.ContainsFunc(h.Addresses, isOnLoopback) {
		var source netip.Addr
		if h.Uplink, source = findUplink(ctx, cfg); isAlias {
			h.AgentIP = source
		}
	}
	return h, nil
}

// readFlags returns Host.Flags. A --task-env value replaces one from the agent's environment.
func readFlags(taskEnv []string) Settings {
	flags := Settings{}
	for _, name := range agentVariables {
		flags[name] = os.Getenv(name)
	}
	for _, entry := range taskEnv {
		name, value, _ := strings.Cut(entry, "=")
		flags[name] = value
	}
	return flags
}

// readHostConf returns "" for a file that cannot be read, which NCCL ignores too.
func readHostConf() string {
	f, err := os.Open(HostConfPath)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, MaxConfBytes))
	return string(text)
}

// ReadAddresses returns the addresses of the running interfaces, in the order of getifaddrs(3).
func ReadAddresses() (all []Address, _ error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	running := map[int]string{}
	for _, i := range interfaces {
		if i.Flags&net.FlagRunning != 0 {
			running[i.Index] = i.Name
		}
	}
	list, err := netlink.AddrList(nil, netlink.FAMILY_ALL) // package net omits the labels
	if err != nil {
		return nil, err
	}
	for _, a := range list {
		prefix, err := netip.ParsePrefix(a.IPNet.String())
		if name, isRunning := running[a.LinkIndex]; err == nil && isRunning {
			all = append(all, Address{Interface: cmp.Or(a.Label, name), Prefix: prefix})
		}
	}
	return all, nil
}

func lookUp(ctx context.Context, host string) []netip.Addr {
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // an unknown name matches no interface
	for i, ip := range ips {
		ips[i] = ip.Unmap().WithZone("")
	}
	return ips
}

// findUplink returns the interface and the source address of the route to a server on another host.
// Without such a server, it uses the default route. It sends no packet.
func findUplink(ctx context.Context, cfg Config) (name string, source netip.Addr) {
	var destinations []netip.Addr
	if cfg.Servers != nil {
		for _, addr := range cfg.Servers() {
			host, _, _ := net.SplitHostPort(addr)
			destinations = append(destinations, lookUp(ctx, host)...)
		}
	}
	// Only a default route leads to these addresses, which are reserved for documentation.
	destinations = append(destinations, netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"))
	for _, to := range destinations {
		routes, err := netlink.RouteGet(to.AsSlice())
		if err != nil || len(routes) == 0 {
			continue
		}
		if i, err := net.InterfaceByIndex(routes[0].LinkIndex); err == nil && i.Flags&net.FlagLoopback == 0 {
			source, _ = netip.AddrFromSlice(routes[0].Src)
			return i.Name, source.Unmap()
		}
	}
	return "", netip.Addr{}
}
