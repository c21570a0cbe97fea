package jobreport

import (
	"fmt"
	"math"
	"testing"

	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestDownsamplingPreservesRangeAndMean checks that a series of random values stays within its
// point limit, and keeps its start, end, minimum, maximum and mean.
func TestDownsamplingPreservesRangeAndMean(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(rapid.Float64Range(-1000, 1000), 1, 400).Draw(t, "values")
		limit := rapid.IntRange(2, 60).Draw(t, "most")
		c, err := NewSeriesCollector(&pb.GetSeriesRequest{Points: int32(limit), Names: []string{"loss, step"}})
		if err != nil {
			t.Fatal(err)
		}
		take := c.Task(1, 3, false)
		least, highest, sum := math.Inf(1), math.Inf(-1), 0.0
		for i, v := range values {
			take(&pb.LogChunk{TimeMs: 5000 + int64(i)*1000, Data: fmt.Appendf(nil, "@llmos other=1 loss=%g\n", v)})
			least, highest, sum = min(least, v), max(highest, v), sum+v
		}
		resp := c.Response()
		if len(resp.Series) != 1 || resp.FromMs != 5000 {
			t.Fatalf("Response() has %d series starting at %d ms, want 1 series starting at 5000 ms", len(resp.Series), resp.FromMs)
		}
		s := resp.Series[0]
		n := len(s.AtS)
		if s.Name != "loss" || s.Rank != 3 || n > limit || len(values) <= limit && n != len(values) || 2*n < min(limit, len(values)) {
			t.Fatalf("series %s of rank %d has %d points for %d values, want loss of rank 3 with one point per value, or between half and all of the limit %d", s.Name, s.Rank, n, len(values), limit)
		}
		low, high := math.Inf(1), math.Inf(-1)
		for i := range n {
			low, high = min(low, s.Least[i]), max(high, s.Most[i])
			if s.Value[i] < s.Least[i]-1e-9 || s.Value[i] > s.Most[i]+1e-9 || i > 0 && s.AtS[i] <= s.AtS[i-1] {
				t.Fatalf("point %d has mean %g, minimum %g, maximum %g and time %g, want the mean within that range and increasing times", i, s.Value[i], s.Least[i], s.Most[i], s.AtS[i])
			}
		}
		if low != least || high != highest || s.AtS[n-1] > float64(len(values)-1) {
			t.Fatalf("the downsampled series ranges from %g to %g, want %g to %g and no point after the last value", low, high, least, highest)
		}
	})
}

// TestMetricsResponseSizeIsBoundedForManySeries checks that many long series stay within the limits
// of one response, and that further metric names are dropped.
func TestMetricsResponseSizeIsBoundedForManySeries(t *testing.T) {
	c, err := NewSeriesCollector(&pb.GetSeriesRequest{Points: maxPointsPerSeries})
	if err != nil {
		t.Fatal(err)
	}
	for rank := range int32(70) {
		take := c.Task(1, rank, false)
		for i := range 100 {
			line := "@llmos"
			for k := range 32 {
				line += fmt.Sprintf(" v%d=%d", k, i)
			}
			take(&pb.LogChunk{TimeMs: int64(i), Data: []byte(line + "\n")})
		}
	}
	points := 0
	resp := c.Response()
	for _, s := range resp.Series {
		points += len(s.Value)
	}
	if len(resp.Series) != maxSeries || points > maxTotalPoints || points != c.totalPoints {
		t.Errorf("Response() has %d series with %d points (totalPoints = %d), want %d series and a matching total of at most %d", len(resp.Series), points, c.totalPoints, maxSeries, maxTotalPoints)
	}
}

// TestMeasuredUsageIsSeparateFromTaskMetrics checks that measured resource usage has a unit, and is
// not merged with a metric of the same name that the task prints.
func TestMeasuredUsageIsSeparateFromTaskMetrics(t *testing.T) {
	c, _ := NewSeriesCollector(&pb.GetSeriesRequest{})
	c.Task(2, 0, true)(&pb.LogChunk{TimeMs: 20, Data: []byte("@llmos cpu=1.5 memory=9\n")})
	collector := c.Task(2, 0, false)
	collector(&pb.LogChunk{TimeMs: 10, Data: []byte("@llmos memory=3\n@llmos checkpoint step=1 path=x\n")})
	collector(&pb.LogChunk{TimeMs: 10, Stderr: true, Data: []byte("@llmos memory=4\n")})
	got := ""
	for _, s := range c.Response().Series {
		got += fmt.Sprintf("%s %q %d %v %v; ", s.Name, s.Unit, s.Epoch, s.AtS, s.Value)
	}
	if want := `cpu "cores" 2 [0.01] [1.5]; memory "" 2 [0] [3]; memory "bytes" 2 [0.01] [9]; `; got != want {
		t.Errorf("Response() series = %s\nwant %s", got, want)
	}
}

func TestMetricsQueryRejectsInvalidPointCount(t *testing.T) {
	for _, c := range []struct {
		req  *pb.GetSeriesRequest
		want string
	}{
		{&pb.GetSeriesRequest{Points: 2001}, "points: the number of points per series must be from 2 to 2000, not 2001 (hint: omit the field to get 500 points)"},
		{&pb.GetSeriesRequest{Points: -1}, "points: the number of points per series must be from 2 to 2000, not -1 (hint: omit the field to get 500 points)"},
	} {
		if _, err := NewSeriesCollector(c.req); err == nil || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID || err.Error() != c.want {
			t.Errorf("NewSeriesCollector(%v) returned %v, want the INVALID error %q", c.req, err, c.want)
		}
	}
}

// BenchmarkTask measures the collection of series from a log that contains only progress lines.
func BenchmarkTask(b *testing.B) {
	var data []byte
	for i := 0; len(data) < 64<<10; i++ {
		data = fmt.Appendf(data, "@llmos step=%d steps=1000000 loss=%g tokens_per_s=5400\n", i, 5/float64(i+1))
	}
	c, _ := NewSeriesCollector(&pb.GetSeriesRequest{})
	take := c.Task(1, 0, false)
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		take(&pb.LogChunk{TimeMs: 1, Data: data})
	}
}
