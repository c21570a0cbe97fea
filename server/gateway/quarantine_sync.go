package gateway

import (
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	// peerVerdictTimeout is how long a gateway waits for other gateways to report a more likely
	// culprit. Each gateway reports a crash immediately and then polls the leader.
	peerVerdictTimeout = 600 * time.Millisecond
	// mismatchMargin decides when a competing suspect is cleared: its timingMismatch must exceed
	// twice the culprit's timingMismatch plus this margin.
	mismatchMargin = 10 * time.Millisecond
)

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
			death = &pb.Death{JobId: service, Replica: f.replicaID, Request: n.request, AgoMs: now.Sub(f.at).Milliseconds(), AfterUs: f.requestAge.Microseconds(), Before: death}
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
		return crash{replicaID: d.Replica, at: now.Add(-time.Duration(d.AgoMs) * time.Millisecond), requestAge: time.Duration(d.AfterUs) * time.Microsecond}
	}
	for _, d := range resp.GetDeaths() {
		switch r := q.records[d.Request]; {
		case d.JobId != service:
		case d.Before != nil:
			q.applyRemoteVerdict(d.Request, &suspectRecord{crashes: [quarantineCrashCount]crash{toCrash(d.Before), toCrash(d)}, n: quarantineCrashCount})
		case r == nil: // two remote reports do not add up: the request may have succeeded in between
			q.blameLocked(d.Request, toCrash(d))
		case r.seenLocally && toCrash(d).at.After(r.lastCrashTime()):
			q.blameAndReportLocked(d.Request, toCrash(d))
		}
	}
}

// timingMismatch returns the difference between the request's ages at its two crashes. A harmful
// request takes about the same time to crash each replica, while an unrelated request is
// interrupted at a random age. A smaller mismatch therefore indicates a more likely culprit.
func (r *suspectRecord) timingMismatch() time.Duration {
	return (r.crashes[0].requestAge - r.crashes[1].requestAge).Abs()
}

// applyRemoteVerdict merges another gateway's decision to quarantine a request. Gateways do not
// coordinate trials, so they can blame different requests for the same crash. All gateways converge
// on the request with the smallest timingMismatch. q.mu must be held.
func (q *quarantine) applyRemoteVerdict(request uint64, claim *suspectRecord) {
	if known := q.records[request]; known != nil && known.hasCrash(claim.crashes[1]) && known.n == quarantineCrashCount {
		return
	}
	rival, rivalRecord := q.findCulprit(claim.crashes[1], request)
	if rivalRecord != nil && (rivalRecord.timingMismatch() < claim.timingMismatch() || rivalRecord.timingMismatch() == claim.timingMismatch() && rival < request) {
		return
	}
	if !q.storeRecord(request, claim) {
		return
	}
	q.clearOtherSuspects(claim)
	switch {
	case rivalRecord == nil:
	case rivalRecord.timingMismatch() > 2*claim.timingMismatch()+mismatchMargin:
		delete(q.records, rival)
	default: // too close to clear: the rival stays a suspect and is kept off the last replica
		rivalRecord.n = 1
	}
}

// verdictDelay returns how much longer to wait for reports from other gateways before rejecting a
// quarantined request.
func (q *quarantine) verdictDelay(request uint64, now time.Time) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	if r := q.records[request]; q.hasPeers && r != nil && r.n == quarantineCrashCount {
		return max(0, peerVerdictTimeout-now.Sub(r.lastCrashTime()))
	}
	return 0
}
