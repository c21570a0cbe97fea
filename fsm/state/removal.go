package state

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/humanize"
	pb "llmos/proto/llmos/v1"
)

// This file determines what the removal of a node would lose. Pools, drains, departures and rolling
// maintenance all use that one result.

// RemovalLoss returns what would be lost or interrupted if the host of n went away now. The state
// does not contain the servers' hosts, so the caller adds the result of ServersOnHost.
func (s *State) RemovalLoss(n *pb.Node) *pb.RemovalLoss {
	loss := LocalDataLoss(n)
	loss.Tasks = s.LiveTaskCount(n.Id)
	loss.Services = s.servicesOnNode(n.Id)
	if n.State != pb.NodeState_NODE_STATE_LOST {
		loss.OrphanedTasks = int32(len(n.Strays))
	}
	loss.LogsUnchecked = isNodeReady(n) && HasUncheckedLogs(n)
	all := append(neededContent(s, s.NodeArtifacts(n.Id), s.NodeCheckpoints(n.Id)), s.partsOfIncompleteSteps(n.Id)...)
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
	if n.Drain != nil && n.Drain.SinceMs == data.GetDrainSinceMs() {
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

// ServersOnHost returns the IDs of the servers that run on the host of n.
//
// The boot ID identifies a host. Containers and network namespaces share that ID with their host, so
// servers that also have the node's hostname or IP address take precedence. A server that has not
// reported a boot ID is identified by its IP address.
func ServersOnHost(n *pb.Node, servers []*pb.ServerStatus) (ids []string) {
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

// DescribeWork describes the running work in a loss, or returns nil.
func DescribeWork(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetTasks() > 0 {
		text := humanize.Plural(loss.Tasks, "running task")
		if len(loss.Services) > 0 {
			text += ", including replicas of " + describeServices(loss.Services)
		}
		parts = append(parts, text)
	}
	if n := loss.GetOrphanedTasks(); n > 0 {
		parts = append(parts, humanize.Plural(n, "orphaned task")+" from before a restore")
	}
	return parts
}

func describeServices(services []*pb.ServiceOnNode) string {
	if services[0].JobId == "" {
		return humanize.Plural(len(services), "service")
	}
	ids := make([]string, len(services))
	for i, service := range services {
		ids[i] = service.JobId
	}
	return humanize.TruncatedList(ids, maxSummaryNames)
}

// DescribeMovingData describes the data in a loss that a drain copies to other nodes, or returns nil.
func DescribeMovingData(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetContent() != nil {
		parts = append(parts, humanize.Content(loss.Content))
	}
	if n := loss.GetLogs(); n > 0 {
		parts = append(parts, humanize.Plural(n, "task log"))
	} else if loss.GetLogsUnchecked() && len(DescribeWork(loss)) == 0 {
		parts = append(parts, "any task logs that the agent has not counted yet")
	}
	return parts
}

// DescribeStayingData describes the data in a loss that no drain copies, or returns nil.
func DescribeStayingData(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetQuarantined() != nil {
		parts = append(parts, humanize.Content(loss.Quarantined)+" in quarantine")
	}
	if n := loss.GetUnstoredTasks(); n > 0 {
		text := "the unstored files of " + humanize.Plural(n, "task")
		if len(loss.UnstoredTaskIds) > 0 {
			text += " (" + strings.Join(loss.UnstoredTaskIds, ", ") + ")"
		}
		parts = append(parts, text)
	}
	return parts
}

// DescribeLoss describes the work and the data in a loss, or returns "" if there is none.
func DescribeLoss(loss *pb.RemovalLoss) string {
	return strings.Join(slices.Concat(DescribeWork(loss), DescribeMovingData(loss), DescribeStayingData(loss)), "; ")
}

// RemoveLossNames removes the names of jobs and content from a loss, which may be nil. The names can
// belong to any team.
func RemoveLossNames(loss *pb.RemovalLoss) {
	if loss == nil {
		return
	}
	loss.UnstoredTaskIds = nil
	for _, service := range loss.Services {
		service.JobId = ""
	}
	for _, content := range []*pb.ContentSummary{loss.Content, loss.StoredContent} {
		if content != nil {
			content.Names = nil
		}
	}
}

// LocalDataFault returns the error that rejects the removal of a node because of its orphaned tasks
// or its LocalData. It returns nil if neither prevents the removal.
func LocalDataFault(n *pb.Node) *pb.Fault {
	loss := LocalDataLoss(n)
	if isNodeReady(n) {
		loss.OrphanedTasks = int32(len(n.Strays))
	}
	text := DescribeLoss(loss)
	if text == "" {
		return nil
	}
	return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT,
		fmt.Sprintf("to see how to save the data, run: llmos nodes %[1]s; or accept the loss with llmos nodes rm %[1]s --force", n.Name),
		"node %s was not removed, because that would lose %s", n.Name, text)
}
