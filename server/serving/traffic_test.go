package serving_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

func sendTrafficReport(t *testing.T, table *serving.TrafficTable, now time.Duration, text string) *pb.ReportTrafficResponse {
	t.Helper()
	r := &pb.ReportTrafficRequest{}
	if err := prototext.Unmarshal([]byte(text), r); err != nil {
		t.Fatal(err)
	}
	return table.HandleReport(r, now)
}

// TestReplicaIsDrainedOnlyAfterAllGatewaysConfirm checks that a retiring replica is drained once
// every gateway knows that it is retiring and has no requests on it. The table also waits for a
// gateway that had requests and stopped reporting.
func TestReplicaIsDrainedOnlyAfterAllGatewaysConfirm(t *testing.T) {
	table := serving.NewTrafficTable(0)
	if table.IsReplicaDrained("chat-1_1", 7, time.Second) {
		t.Error("IsReplicaDrained() on a new leader before any gateway could report = true, want false")
	}
	if !table.IsReplicaDrained("chat-1_1", 7, serving.GatewayReportTTL) {
		t.Error("IsReplicaDrained() after GatewayReportTTL without any gateway = false, want true")
	}
	now := 20 * time.Second
	sendTrafficReport(t, table, now, `gateway_id: "a" seq: 1 index: 7 services { job_id: "chat-1" arrived: 1 replicas { job_id: "chat-1_1" outstanding: 1 } }`)
	sendTrafficReport(t, table, now, `gateway_id: "b" seq: 1 index: 6`)
	for _, step := range []struct {
		report string
		at     time.Duration
		idle   bool
		why    string
	}{
		{`gateway_id: "a" seq: 2 index: 7`, now, false, "gateway b still routes to the replica"},
		{`gateway_id: "b" seq: 2 index: 7 services { job_id: "chat-1" replicas { job_id: "chat-1_1" outstanding: 2 } }`, now, false, "gateway b has requests on the replica"},
		{`gateway_id: "a" seq: 3 index: 8`, now + 30*time.Second, false, "gateway b is unreachable and may still have requests"},
		{`gateway_id: "a" seq: 4 index: 8`, now + 61*time.Second, true, "the report of gateway b has expired"},
		{`gateway_id: "c" seq: 1 index: 8 services { job_id: "chat-1" replicas { job_id: "chat-1_1" outstanding: 1 } }`, now + 62*time.Second, false, "gateway c has a request on the replica"},
		{`gateway_id: "c" seq: 2 index: 8 leaves: true`, now + 63*time.Second, true, "gateway c has shut down"},
	} {
		sendTrafficReport(t, table, step.at, step.report)
		if got := table.IsReplicaDrained("chat-1_1", 7, step.at); got != step.idle {
			t.Errorf("IsReplicaDrained() = %v, want %v, because %s", got, step.idle, step.why)
		}
	}
}

// TestTrafficIsSummedOverGatewaysWithoutDuplicateReports checks that a repeated report counts once,
// that load is summed over all gateways, and that each gateway receives the rate limit usage of the
// others.
func TestTrafficIsSummedOverGatewaysWithoutDuplicateReports(t *testing.T) {
	table := serving.NewTrafficTable(0)
	report := `gateway_id: "a" seq: 1 index: 1
		services { job_id: "chat-1" arrived: 6 waiting: 2 longest_wait_ms: 1500
			replicas { job_id: "chat-1_1" outstanding: 1 ended: 2 failed: 1 completion_tokens: 30 engine_waiting: 1 metric: 4 }
			replicas { job_id: "chat-1_2" outstanding: 2 ended: 1 completion_tokens: 30 engine_waiting: -1 metric: 8 } }
		charges { queue: "q" user: "ann" day: 3 requests: 3 prompt_tokens: 5 completion_tokens: 60 }
		spent { key: "k" value { requests_per_min: 3 tokens_per_min: 65 } }`
	sendTrafficReport(t, table, time.Second, report)
	sendTrafficReport(t, table, 2*time.Second, report)
	want := serving.LoadSample{Outstanding: 3, Queued: 1, Waiting: 2, Wait: 1500 * time.Millisecond, Arrived: 6, Ended: 3, Tokens: 60, Metric: 6}
	if got := table.ServiceLoad("chat-1", 2*time.Second); got != want {
		t.Errorf("ServiceLoad() = %+v, want %+v", got, want)
	}
	if got := sendTrafficReport(t, table, 3*time.Second, `gateway_id: "b" seq: 1 index: 1`); got.Gateways != 2 || got.Spent["k"].GetRequestsPerMin() != 3 || got.Spent["k"].GetTokensPerMin() != 65 {
		t.Errorf("HandleReport() for gateway b = %v, want 2 gateways, and 3 requests and 65 tokens per minute for key k", got)
	}
	if got := sendTrafficReport(t, table, 3*time.Second, `gateway_id: "a" seq: 2 index: 1`); got.Spent["k"] != nil {
		t.Errorf("HandleReport() for gateway a = %v, want no usage for key k, because only gateway a used it", got)
	}
	if got := sendTrafficReport(t, table, 70*time.Second, `gateway_id: "b" seq: 2 index: 1`); len(got.Spent) > 0 {
		t.Errorf("HandleReport() after 70 seconds = %v, want no key usage, because usage expires after a minute", got)
	}
	charges := table.TakeCharges(10)
	if len(charges) != 1 || charges[0].Requests != 3 || charges[0].CompletionTokens != 60 || len(table.TakeCharges(10)) != 0 {
		t.Errorf("TakeCharges() = %v, want one charge with 3 requests and 60 completion tokens, and none on the next call", charges)
	}
}
