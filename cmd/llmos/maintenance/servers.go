package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// This file keeps the hosts of different servers from being down at the same time.

// maxServerLag is the number of log entries by which a healthy server may be behind the leader.
const maxServerLag = 1000

// otherServerHost returns why the maintenance of v must wait for the host of another server, or "".
// The oldest drain goes first, so the rule also holds between commands and after an interruption.
func (r *run) otherServerHost(ctx context.Context, v *pb.NodeView) string {
	own := v.GetRemovalLoss().GetServers()
	if len(own) == 0 {
		return ""
	}
	nodes, err := r.fetchNodes(ctx)
	if err != nil {
		return serversUnreachable
	}
	for _, other := range nodes {
		servers := other.GetRemovalLoss().GetServers()
		isOtherHost := len(servers) > 0 && !slices.Equal(servers, own)
		if isOtherHost && other.Node.Drain.GetMaintenance() != "" && (!r.ownsDrain(v.Node) || isDrainedBefore(other.Node, v.Node)) {
			return fmt.Sprintf("node %s is under maintenance, and both hosts run a server", other.Node.Name)
		}
	}
	return ""
}

func isDrainedBefore(a, b *pb.Node) bool {
	return cmp.Or(cmp.Compare(a.Drain.SinceMs, b.Drain.SinceMs), strings.Compare(a.Id, b.Id)) < 0
}

// unhealthyServer describes a selected server that is unreachable or behind the leader, or returns "".
func (r *run) unhealthyServer(ctx context.Context, isSelected func(id string) bool) string {
	ctx, cancel := context.WithTimeout(ctx, r.CallTimeout)
	defer cancel()
	status, err := r.api.GetStatus(ctx, &pb.GetStatusRequest{})
	if err != nil {
		return serversUnreachable
	}
	for _, server := range status.Servers {
		name := cmp.Or(server.Name, server.Id)
		switch {
		case !server.Voter || !isSelected(server.Id):
		case !server.Reachable:
			return "server " + name + " is unreachable"
		case server.AppliedIndex+maxServerLag < status.AppliedIndex:
			return "server " + name + " has not caught up with the leader"
		}
	}
	return ""
}

// otherServerProblem returns why the servers own must not go down yet, or "".
func (r *run) otherServerProblem(ctx context.Context, own []string) string {
	if len(own) == 0 {
		return ""
	}
	return r.unhealthyServer(ctx, func(id string) bool { return !slices.Contains(own, id) })
}

// ownServerProblem returns why the servers own have not recovered, or "".
func (r *run) ownServerProblem(ctx context.Context, own []string) string {
	if len(own) == 0 {
		return ""
	}
	return r.unhealthyServer(ctx, func(id string) bool { return slices.Contains(own, id) })
}
