package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"llmos/agent/exec/procfs"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

const (
	portScanInterval = 5 * time.Second // time between scans of the ports in use
	maxReportedPorts = 256             // limit on the foreign ports reported to the servers
)

// watchForeignPorts reports the ports in the node's range that processes outside any task use, so
// that the scheduler does not allocate them. It also keeps the task ports reserved, because the
// kernel's settings can change while the agent runs.
func (sup *supervisor) watchForeignPorts(ctx context.Context) {
	if sup.devices == nil {
		return
	}
	var before []int32
	runPeriodically(ctx, portScanInterval, func(time.Time) {
		node := sup.devices.Record.Current()
		// The agent logged any failure at startup.
		if added, _ := taskenv.ReserveTaskPorts(int(node.PortMin), int(node.PortMax)); added != "" {
			sup.log.Info(portsReservedMessage, "ports", added)
		}
		now, err := scanPortsInUse()
		if err != nil {
			sup.log.Debug("failed to list the ports in use", "error", err)
			return
		}
		taken := findForeignPorts(now, before, node, sup.sampleTargets())
		before = now
		if !slices.Equal(taken, node.PortsTaken) {
			sup.devices.Record.Update(func(n *pb.Node) { n.PortsTaken = taken })
		}
	})
}

const portsReservedMessage = "added the task ports to net.ipv4.ip_local_reserved_ports, because they overlap the ephemeral port range"

// reserveTaskPorts reserves the task ports in the kernel before the agent starts any task.
func reserveTaskPorts(cfg Config) {
	if added, err := taskenv.ReserveTaskPorts(cfg.PortMin, cfg.PortMax); err != nil {
		cfg.Log.Warn("outgoing connections may take the ports of tasks; add the ports to net.ipv4.ip_local_reserved_ports, or narrow net.ipv4.ip_local_port_range", "error", err)
	} else if added != "" {
		cfg.Log.Info(portsReservedMessage, "ports", added)
	}
}

// scanPortsInUse returns the local ports of listeners and open connections in ascending order.
func scanPortsInUse() ([]int32, error) {
	listening, listenErr := procfs.ListeningPorts()
	connected, connectErr := procfs.ConnectedPorts()
	ports := append(listening, connected...)
	slices.Sort(ports)
	return slices.Compact(ports), cmp.Or(listenErr, connectErr)
}

// findForeignPorts returns the ports in the node's range that were in use in both scans and belong
// to no running task. Two scans are required because a task that just ended may hold a port
// briefly.
func findForeignPorts(now, before []int32, n *pb.Node, running []sampleTarget) (taken []int32) {
	for _, port := range now {
		_, persistent := slices.BinarySearch(before, port)
		isTaskOwned := slices.ContainsFunc(running, func(t sampleTarget) bool { return slices.Contains(t.ports, port) })
		if persistent && !isTaskOwned && port >= n.PortMin && port <= n.PortMax && len(taken) < maxReportedPorts {
			taken = append(taken, port)
		}
	}
	return taken
}
