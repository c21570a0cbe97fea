package serving_test

import (
	"slices"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

func TestGatewaysTakeTurnsForTrials(t *testing.T) {
	traffic := serving.NewTrafficTable(0)
	now := time.Minute
	for i, step := range []struct {
		name, gateway           string
		after                   time.Duration
		wants, active, deferred bool
	}{
		{name: "first gateway", gateway: "a", wants: true},
		{name: "more trials while nobody waits", gateway: "a", wants: true, active: true},
		{name: "second gateway", gateway: "b", wants: true, deferred: true},
		{name: "third gateway", gateway: "c", wants: true, deferred: true},
		{name: "more trials while others wait", gateway: "a", wants: true, active: true, deferred: true},
		{name: "during another gateway's trial", gateway: "b", wants: true, deferred: true},
		{name: "end of the trial", gateway: "a", wants: true, deferred: true},
		{name: "out of order", gateway: "c", wants: true, deferred: true},
		{name: "next in order", gateway: "b", wants: true},
		{name: "before a lost gateway's turn expires", gateway: "c", after: 2 * time.Second, wants: true, deferred: true},
		{name: "after a lost gateway's turn expires", gateway: "c", after: time.Second, wants: true},
		{name: "no suspects left", gateway: "c"},
		{name: "second turn", gateway: "a", wants: true},
	} {
		now += step.after
		service := &pb.ServiceTraffic{JobId: "chat", WantsTrial: step.wants, TrialActive: step.active}
		report := &pb.ReportTrafficRequest{GatewayId: step.gateway, Seq: uint64(i + 1), Services: []*pb.ServiceTraffic{service}}
		resp := traffic.HandleReport(report, now)
		if got := slices.Contains(resp.DeferredTrials, "chat"); got != step.deferred {
			t.Fatalf("%s: the trials of gateway %s are deferred = %t, want %t", step.name, step.gateway, got, step.deferred)
		}
	}
}
