package main

import (
	"fmt"
	"path/filepath"

	"llmos/test/harness/rig/wires"
)

// network connects the cluster's processes. In an isolated run, each process has its own network
// namespace. Otherwise all processes use loopback, and partitions are impossible.
type network struct {
	isolated bool
	wires    *wires.Net // nil on loopback
}

// canIsolate reports whether this process can create network namespaces. If not, it prints the
// reason.
func canIsolate() bool {
	if err := wires.CheckSupport(); err != nil {
		fmt.Printf("chaos: %v; processes alone, no partitions\n", err)
		return false
	}
	return true
}

func newNetwork(isolated bool) (*network, error) {
	if !isolated {
		return &network{}, nil
	}
	var hosts []wires.Host
	for i := range servers {
		hosts = append(hosts, wires.Host{Name: hostName("server", i), IP: hostIP("server", i)})
	}
	for i := range agents {
		hosts = append(hosts, wires.Host{Name: hostName("agent", i), IP: hostIP("agent", i)})
	}
	hosts = append(hosts, wires.Host{Name: spareHost, IP: spareIP})
	n, err := wires.New(hosts)
	return &network{isolated: true, wires: n}, err
}

// The spare host is an extra host on which cloneHost runs a cloned agent.
const spareHost, spareIP = "llx1", "10.77.0.31"

// sparePrefix returns the command prefix that runs a program on the spare host.
func (n *network) sparePrefix() []string { return wires.CommandPrefix(spareHost) }

// hostName returns the name of a process's network namespace and bridge port.
func hostName(kind string, i int) string { return fmt.Sprintf("ll%c%d", kind[0], i+1) }

func hostIP(kind string, i int) string {
	if kind == "server" {
		return fmt.Sprintf("10.77.0.%d", 11+i)
	}
	return fmt.Sprintf("10.77.0.%d", 21+i)
}

// hostFunc returns the value for rig.Config.Host.
func (n *network) hostFunc(dir string) func(kind string, i int) ([]string, string) {
	if !n.isolated {
		return nil
	}
	return func(kind string, i int) ([]string, string) {
		prefix := wires.CommandPrefix(hostName(kind, i))
		if kind == "agent" {
			prefix = append(prefix, bootIDPrefix(filepath.Join(dir, fmt.Sprint(kind, i+1)))...)
		}
		return prefix, hostIP(kind, i)
	}
}

// cut drops packets from the first host to the second host of each pair.
func (n *network) cut(pairs ...[2]string) error { return n.wires.Cut(pairs...) }

// heal undoes all cuts.
func (n *network) heal() error {
	if !n.isolated {
		return nil
	}
	return n.wires.Heal()
}

func (n *network) close() { _ = n.heal() }
