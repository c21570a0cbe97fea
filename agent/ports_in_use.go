package agent

import (
	"context"
	"slices"
	"time"

	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
)

const (
	portScanInterval = 5 * time.Second // time between scans of listening ports
	maxReportedPorts = 256             // limit on the foreign ports reported to the servers
)

// watchForeignPorts reports the ports in the node's range on which processes outside any task
// listen, so that the scheduler does not allocate them.
func (sup *supervisor) watchForeignPorts(ctx context.Context) {
	if sup.devices == nil {
		return
	}
	var before []int32
	runPeriodically(ctx, portScanInterval, func(time.Time) {
		now, err := procfs.ListeningPorts()
		if err != nil {
			sup.log.Debug("failed to list the ports in use", "error", err)
			return
		}
		node := sup.devices.Record.Current()
		taken := findForeignPorts(now, before, node, sup.sampleTargets())
		before = now
		if !slices.Equal(taken, node.PortsTaken) {
			sup.devices.Record.Update(func(n *pb.Node) { n.PortsTaken = taken })
		}
	})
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
