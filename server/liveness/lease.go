package liveness

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/proto/ganglease"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// This file implements the leader's side of gang leases. A witness is a rank that renews the lease
// of another rank, called the ward. The leader assigns witnesses, renews the lease of a rank whose
// witnesses are unreachable, and orders witnesses to fence an unreachable rank.
//
// The leader sends orders only in response to reports, which shims repeat while a problem persists.
// proto/ganglease/DESIGN.md describes the protocol.

// attemptKey identifies an attempt of a job.
type attemptKey struct {
	job   string
	epoch uint64
}

// gangLeases holds the lease state of all ranks of one attempt.
type gangLeases struct {
	attemptKey
	firstSeenAt   time.Duration // when this leader first saw the attempt
	enforced      bool
	ranks         map[int32]*rankLease
	sortedRanks   []*rankLease
	eventCount    int
	reportedNodes map[string]bool // nodes with an outstanding lease.lapsed event
}

// rankLease is the leader's record of one rank's lease.
type rankLease struct {
	number     int32
	task, node string
	witnesses  []*rankLease

	report       *pb.LeaseReport // latest report; nil if this leader has received none
	reportedAt   time.Duration
	bound        bool
	renewedAt    time.Duration // last renewal by a leader; initially the start of this term
	ballot       uint64        // ballot under which the witnesses must fence the rank; 0 if none
	fencedAt     time.Duration // when the rank was found to be fenced; 0 if not fenced
	lossProposed bool          // the loss was proposed and may be in the log, so the ballot is permanent
	endedAt      time.Duration // when the rank was seen to exit without releasing its wards; 0 otherwise
}

// TaskLeaseMode returns the lease mode to send to a task's shim. It returns LEASE_MODE_UNSPECIFIED,
// meaning no lease, if the job disables leases or runs on a single host.
func TaskLeaseMode(st *state.State, t *pb.Task) pb.LeaseMode {
	mode := st.Job(t.JobId).GetSpec().GetLease()
	if mode == pb.LeaseMode_LEASE_MODE_OFF || st.Attempt(t.JobId, t.Epoch).GetWorldSize() < 2 {
		return pb.LeaseMode_LEASE_MODE_UNSPECIFIED
	}
	for other := range st.JobTasks(t.JobId, t.Epoch) {
		if other.NodeId != t.NodeId {
			return max(mode, pb.LeaseMode_LEASE_MODE_REPORT)
		}
	}
	return pb.LeaseMode_LEASE_MODE_UNSPECIFIED
}

// gangForTask returns the lease state of a task's attempt, creating the state if necessary. It
// returns nil if the task has no lease.
func (m *Monitor) gangForTask(st *state.State, t *pb.Task, now time.Duration) *gangLeases {
	key := attemptKey{t.JobId, t.Epoch}
	if g := m.gangs[key]; g != nil {
		return g
	}
	mode := TaskLeaseMode(st, t)
	if mode == pb.LeaseMode_LEASE_MODE_UNSPECIFIED || hasAttemptEnded(st, key) {
		return nil
	}
	g := &gangLeases{attemptKey: key, firstSeenAt: now, enforced: mode == pb.LeaseMode_LEASE_MODE_ACT, ranks: map[int32]*rankLease{}, reportedNodes: map[string]bool{}}
	for t := range st.JobTasks(key.job, key.epoch) {
		r := &rankLease{number: t.Rank, task: t.Id, node: t.NodeId, renewedAt: m.leaderSince}
		g.ranks[t.Rank], g.sortedRanks = r, append(g.sortedRanks, r)
	}
	chooseWitnesses(g.sortedRanks)
	if m.gangs[key] = g; len(m.gangs) >= m.gangsAfterPrune*2 {
		for key := range m.gangs { // unordered: entries are independent
			if hasAttemptEnded(st, key) {
				delete(m.gangs, key)
			}
		}
		m.gangsAfterPrune = len(m.gangs)
	}
	return g
}

func hasAttemptEnded(st *state.State, a attemptKey) bool {
	s := st.Attempt(a.job, a.epoch).GetState()
	return s != pb.AttemptState_ATTEMPT_STATE_LIVE && s != pb.AttemptState_ATTEMPT_STATE_ENDING
}

// chooseWitnesses assigns witnesses to each rank. A witness has the same local rank on another
// host. The hosts are spaced evenly through the gang, because adjacent hosts often share a rack and
// fail together. The choice depends only on the placement, so every leader picks the same
// witnesses.
func chooseWitnesses(all []*rankLease) {
	var hosts [][]*rankLease
	hostIndex := map[string]int{}
	for _, r := range all {
		if _, known := hostIndex[r.node]; !known {
			hostIndex[r.node], hosts = len(hosts), append(hosts, nil)
		}
		hosts[hostIndex[r.node]] = append(hosts[hostIndex[r.node]], r)
	}
	n := min(ganglease.MaxWitnesses, len(hosts)-1)
	for h, localRanks := range hosts {
		for i, r := range localRanks {
			for k := 1; k <= n; k++ {
				remoteRanks := hosts[(h+k*len(hosts)/(n+1))%len(hosts)]
				r.witnesses = append(r.witnesses, remoteRanks[i%len(remoteRanks)])
			}
		}
	}
}

// HandleLeaseReport processes a report from a shim on node. It returns the order to send back, or
// nil if no order is needed.
func (m *Monitor) HandleLeaseReport(st *state.State, node string, report *pb.LeaseReport, now time.Duration) *pb.LeaseOrder {
	t := st.Task(report.GetTaskId())
	if t.GetNodeId() != node || len(report.GetWards()) > ganglease.MaxWards {
		return nil
	}
	g := m.gangForTask(st, t, now)
	if g == nil || g.ranks[t.Rank] == nil {
		return nil
	}
	r := g.ranks[t.Rank]
	r.report, r.reportedAt, r.bound = report, now, r.bound || report.Bound
	o := &pb.LeaseOrder{TaskId: t.Id}
	if !report.Witnessed {
		o.Witnesses = r.witnessAddrs(st)
	}
	if report.AsksMs > 0 && state.IsTaskLive(t.State) && !r.lossProposed {
		o.RenewsMs, r.renewedAt, r.fencedAt = report.AsksMs, now, 0
	}
	hasBallot := false
	for _, seen := range report.Wards {
		ward := g.ranks[seen.GetRank()]
		if ward == nil || !slices.Contains(ward.witnesses, r) {
			continue
		}
		ward.bound, hasBallot = true, hasBallot || seen.Ballot != 0
		if seen.SilentMs >= ganglease.ExpiryTimeout.Milliseconds() {
			m.scheduleLeaseCheck(g, now)
		}
		if ballot := m.fencingBallot(st, g, ward, seen, now); ballot != 0 {
			o.Shut = append(o.Shut, &pb.LeaseWard{Rank: ward.number, Ballot: ballot})
		}
	}
	if !hasBallot && len(o.Shut) == 0 && len(o.Witnesses) == 0 && o.RenewsMs == 0 {
		return nil
	}
	return o
}

// witnessAddrs returns the addresses of the rank's witnesses, or nil until all witnesses have
// reported a port.
func (r *rankLease) witnessAddrs(st *state.State) (all []*pb.LeaseWitness) {
	for _, witness := range r.witnesses {
		port := witness.report.GetPort()
		if port == 0 {
			return nil
		}
		host := rankaddr.Host(st.Node(witness.node))
		if strings.Contains(host, ":") {
			host = "[" + host + "]"
		}
		all = append(all, &pb.LeaseWitness{Rank: witness.number, Addr: fmt.Sprintf("%s:%d", host, port)})
	}
	return all
}

// fencingBallot returns the ballot under which a ward must be fenced, or 0 for no fencing. A ballot
// is included in every order until it is canceled, and is never reused. So a witness that reports
// the current ballot has not been ordered to resume replying.
func (m *Monitor) fencingBallot(st *state.State, g *gangLeases, ward *rankLease, seen *pb.LeaseWard, now time.Duration) uint64 {
	switch {
	case !g.enforced:
	case ward.lossProposed:
	case !state.IsTaskLive(st.Task(ward.task).GetState()):
		return seen.Ballot // possibly issued by an earlier leader
	case m.timeSinceHeard(ward.node, now) < ganglease.Duration, seen.Ballot != 0 && seen.SilentMs == 0:
		ward.ballot, ward.fencedAt = 0, 0
	case ward.ballot == 0 && seen.SilentMs >= ganglease.ExpiryTimeout.Milliseconds():
		m.lastBallot = max(m.lastBallot+1, st.Index()<<20) // higher than the ballots of earlier leaders
		ward.ballot = m.lastBallot
	}
	return ward.ballot
}

// reportAbout returns this witness's latest report about ward, or nil.
func (r *rankLease) reportAbout(ward *rankLease) *pb.LeaseWard {
	for _, s := range r.report.GetWards() {
		if s.GetRank() == ward.number {
			return s
		}
	}
	return nil
}
