package serving

import (
	"slices"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestServiceMetricsReportRequestRateAndMeanLatency(t *testing.T) {
	table := NewTrafficTable(0)
	send := func(seq uint64, at time.Duration, requests, firstByteMS int64) {
		table.HandleReport(&pb.ReportTrafficRequest{GatewayId: "g", Seq: seq, Services: []*pb.ServiceTraffic{{JobId: "web-1", Arrived: requests,
			Replicas: []*pb.ReplicaTraffic{{JobId: "web-1_0", Ended: requests, FirstByteMs: firstByteMS}}}}}, at)
	}
	send(1, 11*time.Second, 4, 100)
	send(2, 12*time.Second, 6, 200)
	send(2, 13*time.Second, 6, 200) // This report is a duplicate of the previous one.
	send(3, 21*time.Second, 5, 500)
	send(4, 26*time.Second, 50, 50) // This report falls into the current interval, which is not complete yet.
	got := table.ServiceSeries("web-1", 27*time.Second, 1_000_000)
	latency, rate := got.Series[0], got.Series[1]
	if got.FromMs != 983_000 || !slices.Equal(rate.Value, []float64{2, 0, 1}) || !slices.Equal(latency.AtS, []float64{0, 10}) || !slices.Equal(latency.Value, []float64{30, 100}) {
		t.Errorf("the service metrics are %v, want FromMs 983000, request rates [2 0 1], and latencies [30 100] at seconds [0 10]", got)
	}

	send(5, time.Hour, 5, 5)
	got = table.ServiceSeries("web-1", time.Hour+historyInterval, 0)
	if stored := len(table.services["web-1"].history); stored != 1 || len(got.Series[0].Value) != 1 || len(got.Series[1].Value) != historyIntervals {
		t.Errorf("after an hour, %d intervals are stored and the series are %v, want 1 interval, 1 latency value and %d rate values",
			stored, got, historyIntervals)
	}
}
