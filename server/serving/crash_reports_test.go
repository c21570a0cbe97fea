package serving_test

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// TestCrashReportsAreRelayedToOtherGateways checks that each gateway learns about the requests that
// crashed replicas through other gateways, with the age of each crash. A new gateway learns about
// all requests that are still quarantined.
func TestCrashReportsAreRelayedToOtherGateways(t *testing.T) {
	traffic := serving.NewTrafficTable(0)
	report := func(gateway string, seq uint64, at time.Duration, deaths ...*pb.Death) []*pb.Death {
		return traffic.HandleReport(&pb.ReportTrafficRequest{GatewayId: gateway, Seq: seq, Deaths: deaths}, at).Deaths
	}
	report("b", 1, 0)
	if own := report("a", 1, time.Second, &pb.Death{JobId: "chat", Replica: "r-1", Request: 7, AgoMs: 100, Before: &pb.Death{AgoMs: 500}}, &pb.Death{Request: 8}); len(own) > 0 {
		t.Errorf("HandleReport() returned gateway a's own crash reports %v, want none", own)
	}
	if relayed := report("b", 2, 2*time.Second); len(relayed) != 2 || relayed[0].Request != 7 || relayed[0].AgoMs != 1100 || relayed[0].Before.AgoMs != 1500 {
		t.Errorf("HandleReport() for gateway b returned the crash reports %v, want 2, the first for request 7 with ages of 1100 and 1500 ms",
			relayed)
	}
	if relayed := report("b", 3, time.Minute); len(relayed) > 0 {
		t.Errorf("the next HandleReport() for gateway b returned the crash reports %v again, want none", relayed)
	}
	if relayed := report("c", 1, time.Minute); len(relayed) != 1 {
		t.Errorf("HandleReport() for a new gateway returned the crash reports %v, want 1", relayed)
	}
	if relayed := report("d", 1, time.Hour); len(relayed) > 0 {
		t.Errorf("HandleReport() for a new gateway after an hour returned the expired crash reports %v, want none", relayed)
	}
}
