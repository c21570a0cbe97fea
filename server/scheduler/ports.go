package scheduler

import (
	"slices"

	"llmos/proto/taskconventions"
)

// assignedPort is a port that the current pass has assigned.
type assignedPort struct {
	port       int32
	rendezvous bool
}

// pickFreePorts assigns count free ports of a node and appends them to given, the ports that the
// pass has already assigned there. If rendezvous is true, the first port is a rendezvous port. The
// search starts at an offset derived from seed, so that agents on the same host and consecutive
// attempts rarely choose the same port.
//
// The block of ports after each rendezvous port stays unassigned. The ledger does not record the
// blocks, and they do not count against the node's capacity. If no port is left outside the blocks,
// the blocks shrink, so a node with a small range still runs every task that it has ports for.
func pickFreePorts(n *Node, count int32, rendezvous bool, seed uint64, given []assignedPort) []assignedPort {
	const stride = taskconventions.PortsAfterRendezvous + 1
	size := n.PortMax - n.PortMin + 1
	offset := int32(seed % uint64(size))
	if rendezvous {
		offset -= offset % stride // aligned blocks leave no unusable gaps
	}
	for ; count > 0; count, rendezvous = count-1, false {
	search:
		for block := int32(taskconventions.PortsAfterRendezvous); ; block /= 2 {
			for i := range size {
				if port := n.PortMin + (offset+i)%size; canAssignPort(n, given, port, block, rendezvous) {
					given, offset = append(given, assignedPort{port, rendezvous}), offset+i+1
					break search
				}
			}
			if block == 0 {
				return given
			}
		}
	}
	return given
}

// canAssignPort reports whether port is free and is not among the block ports after any rendezvous
// port. For a rendezvous port, the block ports after it must be free too.
func canAssignPort(n *Node, given []assignedPort, port, block int32, rendezvous bool) bool {
	last := port
	if rendezvous {
		last += block
	}
	if last > n.PortMax || port <= taskconventions.NCCLPort && taskconventions.NCCLPort <= last {
		return false
	}
	if i, _ := slices.BinarySearch(n.Ports, port); i < len(n.Ports) && n.Ports[i] <= last {
		return false
	}
	inBlockOf := func(first int32) bool { return first > 0 && first < port && port <= first+block }
	return !slices.ContainsFunc(given, func(g assignedPort) bool {
		return port <= g.port && g.port <= last || g.rendezvous && inBlockOf(g.port)
	}) &&
		!slices.ContainsFunc(n.Holdings, func(h JobHolding) bool { return inBlockOf(h.RendezvousPort) })
}

// countFreePorts returns the number of ports that pickFreePorts can assign on a node.
func countFreePorts(n *Node, v capacityMode) int32 {
	if n.PortMin <= 0 || n.PortMax < n.PortMin {
		return 0
	}
	var used []int32
	if v == modeFree {
		used = n.Ports
	}
	free := n.PortMax - n.PortMin + 1 - int32(len(used))
	if _, counted := slices.BinarySearch(used, taskconventions.NCCLPort); !counted && n.PortMin <= taskconventions.NCCLPort && taskconventions.NCCLPort <= n.PortMax {
		free--
	}
	return max(0, free)
}

// portSeed returns the FNV-1a hash of the job ID, node ID and attempt number.
func portSeed(job, node string, attempt uint64) uint64 {
	h := uint64(14695981039346656037)
	add := func(b byte) { h = (h ^ uint64(b)) * 1099511628211 }
	for i := range len(job) {
		add(job[i])
	}
	add(0)
	for i := range len(node) {
		add(node[i])
	}
	for i := range 8 {
		add(byte(attempt >> (8 * i)))
	}
	return h
}
