package serving

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// trialTurnTimeout ends the turn of a gateway that has stopped reporting. It exceeds the interval
// between two reports plus the length of a trial, which are one second each.
const trialTurnTimeout = 3 * time.Second

// trialTurns lets one gateway at a time run trials on the replicas of a service. A trial is the
// retry of a request that may have crashed a replica. If trials of two gateways shared a replica,
// another crash would not show which request is harmful.
type trialTurns struct {
	gateways []string      // the first gateway has the turn, and the others wait in order
	since    time.Duration // when the turn began or was last granted
	granted  bool          // the first gateway was told that it has the turn
}

// update applies a gateway's report. It reports whether that gateway may start trials until its
// next report.
func (t *trialTurns) update(gateway string, report *pb.ServiceTraffic, now time.Duration) bool {
	if len(t.gateways) > 0 && now-t.since >= trialTurnTimeout {
		t.advance(now)
	}
	if t.hasTurn(gateway) && !report.TrialActive && (t.granted || !report.WantsTrial) {
		t.advance(now)
	}
	if !report.WantsTrial {
		return false
	}
	if !slices.Contains(t.gateways, gateway) && len(t.gateways) < maxGateways {
		t.gateways = append(t.gateways, gateway)
	}
	othersAreDue := t.granted && len(t.gateways) > 1
	if !t.hasTurn(gateway) || othersAreDue {
		return false
	}
	t.granted = true
	t.since = now
	return true
}

func (t *trialTurns) hasTurn(gateway string) bool {
	return len(t.gateways) > 0 && t.gateways[0] == gateway
}

// advance passes the turn to the next gateway.
func (t *trialTurns) advance(now time.Duration) {
	*t = trialTurns{gateways: t.gateways[1:], since: now}
}

// updateTrialTurns applies a report to the turns of its services. It returns the job IDs of the
// services for which the gateway wants a turn and must wait.
func (t *TrafficTable) updateTrialTurns(r *pb.ReportTrafficRequest, now time.Duration) (deferred []string) {
	for _, report := range r.Services {
		service := t.services[report.JobId]
		if service == nil {
			continue
		}
		granted := service.trialTurns.update(r.GatewayId, report, now)
		if report.WantsTrial && !granted {
			deferred = append(deferred, report.JobId)
		}
	}
	return deferred
}
