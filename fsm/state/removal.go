package state

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
)

// This file determines what the removal of a node would lose. Pools, drains, departures and rolling
// maintenance all use that one result.

// RemovalLoss is like ContentIndex.RemovalLoss, for a caller that examines only one node.
func (s *State) RemovalLoss(n *pb.Node) *pb.RemovalLoss { return NewContentIndex(s).RemovalLoss(n) }

// RemovalLoss returns what would be lost or interrupted if the host of n went away now. The state
// does not contain the servers' hosts, so the caller adds the result of ServersOnHost.
func (x *ContentIndex) RemovalLoss(n *pb.Node) *pb.RemovalLoss {
	s := x.st
	loss := LocalDataLoss(n)
	loss.Tasks = s.LiveTaskCount(n.Id)
	loss.Services = s.servicesOnNode(n.Id)
	if n.State != pb.NodeState_NODE_STATE_LOST {
		loss.OrphanedTasks = int32(len(n.Strays))
	}
	loss.LogsUnchecked = isNodeReady(n) && HasUncheckedLogs(n)
	all := append(x.neededContent(n.Id), x.partsOfIncompleteSteps(n.Id)...)
	for _, c := range withoutOtherCopy(s, all, n.Id, IsNodeInService) {
		if c.isStored {
			loss.StoredContent = c.addTo(loss.StoredContent)
		} else {
			loss.Content = c.addTo(loss.Content)
		}
	}
	return loss
}

// LocalDataLoss returns the part of a node's RemovalLoss that its agent has reported.
func LocalDataLoss(n *pb.Node) *pb.RemovalLoss {
	data := n.LocalData
	loss := &pb.RemovalLoss{Quarantined: data.GetQuarantined(), UnstoredTasks: data.GetUnstoredTasks(), UnstoredTaskIds: data.GetUnstoredTaskIds()}
	loss.UnreplicatedLogs = data.GetUnreplicatedLogs()
	if n.Drain != nil { // the count of an earlier drain applies until the agent counts again
		loss.Logs = data.GetLogs()
	}
	return loss
}

// HasUncheckedLogs reports whether a node is drained, and its agent has yet to count the logs.
func HasUncheckedLogs(n *pb.Node) bool {
	return n.Drain != nil && n.LocalData != nil && n.LocalData.DrainSinceMs != n.Drain.SinceMs
}

// LiveTaskCount returns the number of a node's tasks that have not ended and are not lost.
func (s *State) LiveTaskCount(nodeID string) (count int32) {
	for t := range s.NodeTasks(nodeID) {
		if IsTaskLive(t.State) {
			count++
		}
	}
	return count
}

func (s *State) servicesOnNode(nodeID string) (services []*pb.ServiceOnNode) {
	previous := "" // the tasks of a job are adjacent
	for t := range s.NodeTasks(nodeID) {
		replica := s.Job(t.JobId)
		if !IsTaskLive(t.State) || !IsReplica(replica) || replica.Id == previous {
			continue
		}
		previous = replica.Id
		i := slices.IndexFunc(services, func(o *pb.ServiceOnNode) bool { return o.JobId == replica.Parent })
		if i < 0 {
			i = len(services)
			services = append(services, &pb.ServiceOnNode{JobId: replica.Parent, Ready: s.readyReplicaCount(replica.Parent)})
		}
		services[i].Replicas++
	}
	return services
}

func (s *State) readyReplicaCount(serviceID string) (count int32) {
	for r := range s.Replicas(serviceID) {
		if IsActiveReplica(r) && r.Replica.Ready {
			count++
		}
	}
	return count
}

// ServersOnHost returns the IDs of the servers that run on the host of n. A pool's host with a loopback
// address, or on the machine of a permanent node, is only a process on that machine and has no server.
func (s *State) ServersOnHost(n *pb.Node, servers []*pb.ServerStatus) []string {
	ids := serversOnMachine(n, servers)
	if len(ids) == 0 || n.PoolHost == "" {
		return ids
	}
	if addr, err := netip.ParseAddrPort(n.Addr); err == nil && addr.Addr().IsLoopback() {
		return nil
	}
	for other := range s.Nodes() {
		if other.PoolHost == "" && other.BootId == n.BootId {
			return nil
		}
	}
	return ids
}

// serversOnMachine returns the IDs of the servers that share the machine of n.
//
// The boot ID identifies a host. Containers and network namespaces share that ID with their host, so
// servers that also have the node's hostname or IP address take precedence. A server that has not
// reported a boot ID is identified by its IP address.
func serversOnMachine(n *pb.Node, servers []*pb.ServerStatus) (ids []string) {
	best := 1
	for _, server := range servers {
		switch score := hostMatchScore(n, server); {
		case score > best:
			best = score
			ids = []string{server.Id}
		case score == best:
			ids = append(ids, server.Id)
		}
	}
	slices.Sort(ids)
	return ids
}

// hostMatchScore returns 0 if a server runs on another host than n, and otherwise the number of
// identifiers that both share.
func hostMatchScore(n *pb.Node, server *pb.ServerStatus) (score int) {
	sameAddress := hostOfAddr(n.Addr) != "" && hostOfAddr(n.Addr) == hostOfAddr(server.Addr)
	sameName := n.Host != "" && n.Host == server.Host
	sameBoot := n.BootId != "" && n.BootId == server.BootId
	// An unreachable server may have reported the boot ID from before a reboot.
	if !sameBoot && (server.Reachable && server.BootId != "" || !sameAddress) {
		return 0
	}
	for _, matches := range []bool{sameBoot, sameName, sameAddress} {
		if matches {
			score++
		}
	}
	return score
}

func hostOfAddr(addr string) string { return addr[:max(strings.LastIndexByte(addr, ':'), 0)] }

// LocalDataFault returns the error that rejects the removal of a node because of its orphaned tasks
// or its LocalData. It returns nil if neither prevents the removal.
func LocalDataFault(n *pb.Node) *pb.Fault {
	loss := LocalDataLoss(n)
	if isNodeReady(n) {
		loss.OrphanedTasks = int32(len(n.Strays))
	}
	text := removal.Describe(loss)
	if text == "" {
		return nil
	}
	return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT,
		fmt.Sprintf("to see how to save the data, run: llmos nodes %[1]s; or accept the loss with llmos nodes rm %[1]s --force", n.Name),
		"node %s was not removed, because that would lose %s", n.Name, text)
}
