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
		t.Errorf("a gateway hears what it has told: %v", own)
	}
	if heard := report("b", 2, 2*time.Second); len(heard) != 2 || heard[0].Request != 7 || heard[0].AgoMs != 1100 || heard[0].Before.AgoMs != 1500 {
		t.Errorf("the other one hears %v", heard)
	}
	if heard := report("b", 3, time.Minute); len(heard) > 0 {
		t.Errorf("it hears again %v", heard)
	}
	if heard := report("c", 1, time.Minute); len(heard) != 1 {
		t.Errorf("a new one hears %v", heard)
	}
	if heard := report("d", 1, time.Hour); len(heard) > 0 {
		t.Errorf("a new one hears of old times: %v", heard)
	}
}
