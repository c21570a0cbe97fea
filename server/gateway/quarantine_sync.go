package gateway

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// peerVerdictTimeout is how long a gateway waits for other gateways to dispute a verdict. Each
// gateway reports a crash immediately and then polls the leader.
const peerVerdictTimeout = 2 * time.Second

// unreportedCrash is a copy of a suspect's record, taken when this gateway added a crash. The
// record is shared because a rejected client is likely to try another gateway.
type unreportedCrash struct {
	request uint64
	suspectRecord
}

// takeReports returns the unreported crashes for the given service ID and clears the list.
func (q *quarantine) takeReports(service string, now time.Time) (out []*pb.Death) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, n := range q.unreported {
		var death *pb.Death
		for _, f := range n.crashes[:n.n] {
			death = &pb.Death{JobId: service, Replica: f.replicaID, Request: n.request, AgoMs: now.Sub(f.at).Milliseconds(), Before: death}
		}
		out = append(out, death)
	}
	q.unreported = nil
	return out
}

// applyRemoteReports merges the crash reports of other gateways for the given service ID.
func (q *quarantine) applyRemoteReports(service string, resp *pb.ReportTrafficResponse, now time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.hasPeers = resp.GetGateways() > 1
	toCrash := func(d *pb.Death) crash {
		return crash{replicaID: d.Replica, at: now.Add(-time.Duration(d.AgoMs) * time.Millisecond)}
	}
	for _, d := range resp.GetDeaths() {
		switch r := q.records[d.Request]; {
		case d.JobId != service:
		case d.Before != nil:
			claim := &suspectRecord{}
			for one := d; one != nil && claim.n < disputedCrashCount; one = one.Before {
				claim.crashes[claim.n] = toCrash(one)
				claim.n++
			}
			slices.Reverse(claim.crashes[:claim.n])
			q.applyRemoteVerdict(d.Request, claim)
		case r == nil: // two remote reports do not add up: the request may have succeeded in between
			q.blameLocked(d.Request, toCrash(d))
		case r.seenLocally && toCrash(d).at.After(r.lastCrashTime()):
			q.blameAndReportLocked(d.Request, toCrash(d))
		}
	}
}

// applyRemoteVerdict merges another gateway's record of a request with several crashes. The leader
// repeats each report for some seconds. q.mu must be held.
func (q *quarantine) applyRemoteVerdict(request uint64, claim *suspectRecord) {
	last := claim.crashes[claim.n-1]
	known := q.records[request]
	if known != nil && known.n >= claim.n && known.hasCrash(last) {
		return
	}
	if q.storeRecord(request, claim) {
		q.reachVerdict(claim)
	}
}

// verdictDelay returns how much longer to wait for reports from other gateways before rejecting a
// quarantined request.
func (q *quarantine) verdictDelay(request uint64, now time.Time) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	if r := q.records[request]; q.hasPeers && r != nil && r.n == quarantineCrashCount && !r.disputed {
		return max(0, peerVerdictTimeout-now.Sub(r.lastCrashTime()))
	}
	return 0
}
