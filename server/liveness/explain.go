package liveness

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/ganglease"
	pb "llmos/proto/llmos/v1"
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
			return &pb.Explanation{Reason: fmt.Sprintf("node %s has answered neither the servers nor the gang's other hosts for %s", node.GetName(), sinceHeard),
				Remedy: fmt.Sprintf("its ranks are replaced after %s; with `lease: act` they would have been after %s", m.lostTimeout(j), ganglease.ExpiryTimeout)}
		case x == nil && node.GetState() != pb.NodeState_NODE_STATE_READY && r.isSeenByWitness(now):
			x = &pb.Explanation{Reason: fmt.Sprintf("node %s has not answered the servers for %s, but the gang's other hosts hear rank %d there", node.GetName(), sinceHeard, r.number),
				Remedy: "look at its agent, and at its way to the servers; the job goes on meanwhile"}
			if !g.enforced {
				x.Remedy = fmt.Sprintf("its ranks are replaced after %s all the same; with `lease: act` they would go on", m.lostTimeout(j))
			}
		case !r.bound && r.report != nil && now-g.firstSeenAt > witnessReportTTL:
			unbound = append(unbound, r)
		}
	}
	if x == nil && g.enforced && len(unbound) > 0 {
		return &pb.Explanation{Reason: fmt.Sprintf("%d of its ranks have no lease, such as rank %d on %s: the gang's other hosts do not answer them",
			len(unbound), unbound[0].number, st.Node(unbound[0].node).GetName()),
			Remedy: "let UDP through between the hosts, and upgrade agents of an older release; until then a silent host is waited for as long as lost_after says"}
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
