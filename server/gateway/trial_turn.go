package gateway

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// A trial identifies a harmful request only if the replica has no other suspect. The gateways of a
// cluster therefore take turns. A gateway asks for the turn in a traffic report. If the leader
// grants the turn, the gateway may start trials until its next report.

// trialTurn is a gateway's permission to start trials for one service. The zero value permits trials.
type trialTurn struct {
	required  bool // other gateways exist, and the leader is reachable
	requested bool // the last report asked for the turn
	granted   bool
}

func (t trialTurn) permitsTrials() bool { return !t.required || t.granted }

// reportTrials sets the trial fields of report. It also clears the granted turn, which lasts only
// until the next report. s.mu must be held.
func (s *service) reportTrials(report *pb.ServiceTraffic, now time.Time) {
	for e := s.waiting.Front(); e != nil && !report.WantsTrial; e = e.Next() {
		report.WantsTrial = e.Value.(*queuedRequest).suspect
	}
	report.TrialActive = len(s.appendReplicasOnTrial(now, nil)) > 0
	s.turn.requested = report.WantsTrial
	s.turn.granted = false
}

// updateTrialTurn applies the leader's response to a traffic report. resp is nil if the report
// failed. The gateway then starts trials without a turn, so that requests do not wait for a leader.
func (s *service) updateTrialTurn(resp *pb.ReportTrafficResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn.required = resp.GetGateways() > 1
	s.turn.granted = s.turn.requested && !slices.Contains(resp.GetDeferredTrials(), s.id)
	if s.turn.requested && s.turn.permitsTrials() {
		s.dispatchWaiters(time.Now())
	}
}
