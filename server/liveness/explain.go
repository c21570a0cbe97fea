package liveness

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/ganglease"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// Explain describes a lease problem of a running job: an unreachable node, or ranks that could not
// get a lease. It returns nil if there is no problem.
func (m *Monitor) Explain(st *state.State, j *pb.Job, now time.Duration) *pb.Explanation {
	g := m.gangs[attemptKey{j.Id, j.Epoch}]
	if g == nil || st.Attempt(j.Id, j.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return nil
	}
	var x *pb.Explanation
	var unbound []*rankLease
	for _, r := range g.sortedRanks {
		if !state.IsTaskLive(st.Task(r.task).GetState()) {
			continue
		}
		node, sinceHeard := st.Node(r.node), m.timeSinceHeard(r.node, now).Truncate(time.Second)
		switch {
		case g.reportedNodes[r.node]:
			return &pb.Explanation{Reason: fmt.Sprintf("node %s has been unreachable from both the servers and the job's other nodes for %s", node.GetName(), sinceHeard),
				Remedy: fmt.Sprintf("the node's ranks will be replaced after %s; with lease: act in the job file, they would be replaced after %s", m.lostTimeout(j), ganglease.ExpiryTimeout)}
		case x == nil && node.GetState() != pb.NodeState_NODE_STATE_READY && r.isSeenByWitness(now):
			x = &pb.Explanation{Reason: fmt.Sprintf("node %s has been unreachable from the servers for %s, but the job's other nodes still receive heartbeats from rank %d on that node", node.GetName(), sinceHeard, r.number),
				Remedy: "check the node's agent and its network connection to the servers; the job keeps running in the meantime"}
			if !g.enforced {
				x.Remedy = fmt.Sprintf("the node's ranks will still be replaced after %s; with lease: act in the job file, they would keep running", m.lostTimeout(j))
			}
		case !r.bound && r.report != nil && now-g.firstSeenAt > witnessReportTTL:
			unbound = append(unbound, r)
		}
	}
	if x == nil && g.enforced && len(unbound) > 0 {
		return &pb.Explanation{Reason: fmt.Sprintf("fast failure detection (lease) is inactive for %s, such as rank %d on %s: the job's other nodes do not respond to heartbeats",
			humanize.Plural(len(unbound), "rank"), unbound[0].number, st.Node(unbound[0].node).GetName()),
			Remedy: "allow UDP traffic between the nodes; " +
				"until then, llmos waits for the lost_after timeout before replacing an unreachable node"}
	}
	return x
}

// isSeenByWitness reports whether a witness recently reported receiving requests from the rank.
func (r *rankLease) isSeenByWitness(now time.Duration) bool {
	return slices.ContainsFunc(r.witnesses, func(witness *rankLease) bool {
		seen := witness.reportAbout(r)
		return seen != nil && seen.SilentMs == 0 && now-witness.reportedAt < witnessReportTTL
	})
}
