package runmetrics

import (
	"math"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// summarize returns the summary of one metric whose values are reported from firstStep on.
func summarize(name string, firstStep int, values ...float64) *pb.MetricSummary {
	var s *taskconventions.MetricSummary
	for i, v := range values {
		s = s.With(int64(firstStep+i), []taskconventions.MetricValue{{Name: name, Value: v}})
	}
	return ToProto(s, 0)
}

func TestOnlyLossThatIsNoLongerFiniteCountsAsDivergence(t *testing.T) {
	nan, inf := math.NaN(), math.Inf(1)
	for _, c := range []struct {
		name   string
		values []float64
		want   string
	}{
		{"loss", []float64{2, 1}, ""},
		{"loss", []float64{2, inf, nan}, "loss has been NaN since step 2"},
		{"loss", []float64{2, nan, 1}, ""},
		{"loss", []float64{nan, 1, -inf}, "loss has been -Inf since step 3"},
		{"loss", []float64{inf}, "loss has been +Inf since step 1"},
		{"train/Loss", []float64{nan}, "train/Loss has been NaN since step 1"},
		{"best_loss", []float64{inf, inf}, ""},
		{"loss_scale", []float64{1, inf}, ""},
		{"grad_norm", []float64{1, nan}, ""},
	} {
		got := ""
		if d := Divergence(summarize(c.name, 1, c.values...)); d != nil {
			got = DescribeDivergence(d, 1)
		}
		if got != c.want {
			t.Errorf("Divergence() after %s=%v is %q, want %q", c.name, c.values, got, c.want)
		}
	}
}

func TestMergeOfTwoAttemptsEqualsOneUninterruptedAttempt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(rapid.SampledFrom([]float64{-1, 0, 1, 2, math.NaN()}), 1, 8).Draw(t, "values")
		restart := rapid.IntRange(0, len(values)).Draw(t, "restart")
		got := Merge(summarize("loss", 1, values[:restart]...), summarize("loss", restart+1, values[restart:]...))
		want := summarize("loss", 1, values...)
		if want.Metrics[0].NonFinite != "" && restart < len(values) { // A new attempt diverges anew.
			want.Metrics[0].NonFiniteStep = max(want.Metrics[0].NonFiniteStep, int64(restart+1))
		}
		if !proto.Equal(got, want) || !IsValid(got, 0) {
			t.Fatalf("Merge() = %v, want the valid summary %v", got, want)
		}
	})
}

func TestMergeKeepsOnlyLowestRank(t *testing.T) {
	low, high := summarize("loss", 1, 5), summarize("loss", 1, 1)
	high.Rank = 3
	if first, second := Merge(low, high), Merge(high, low); first != low || second != low {
		t.Errorf("Merge() in both orders returned %v and %v, want rank 0's summary", first, second)
	}
}
