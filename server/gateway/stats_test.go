package gateway

import (
	"testing"
	"time"
)

func TestRequestStatsCountStatusCodesAndLatency(t *testing.T) {
	var tally RequestStats
	for _, n := range []struct {
		status       int
		first, whole time.Duration
	}{
		{200, time.Millisecond, 5 * time.Millisecond}, {200, 30 * time.Millisecond, time.Hour}, {404, 0, time.Millisecond}, {503, 0, time.Minute},
		{statusClientClosedRequest, time.Second, time.Second}, {101, time.Second, time.Hour}, {999, 0, time.Second}, {7, 0, time.Second},
	} {
		tally.Record(n.status, n.first, n.whole)
	}
	c := tally.Snapshot()
	if want := [...]int64{1, 2, 0, 1, 3, 1}; c.Responses != want {
		t.Errorf("the response counts by status class are %v, want %v", c.Responses, want)
	}
	if c.Latency.Count != 6 || c.Latency.Cumulative[0] != 2 || c.Latency.Cumulative[len(LatencyBuckets)-1] != 5 || c.Latency.Sum != time.Hour+time.Minute+2*time.Second+6*time.Millisecond {
		t.Errorf("the latency histogram is %+v, want 6 samples, 2 in the first bucket, 5 up to the last bucket, and the sum 1h1m2.006s",
			c.Latency)
	}
	if c.FirstByteLatency.Count != 2 || c.FirstByteLatency.Cumulative[0] != 1 || c.FirstByteLatency.Cumulative[2] != 1 || c.FirstByteLatency.Cumulative[3] != 2 {
		t.Errorf("the first-byte latency histogram is %+v, want 2 samples, one in bucket 0 and one in bucket 3", c.FirstByteLatency)
	}
}
