package usageforecast_test

import (
	"math"
	"testing"

	"llmos/server/usageforecast"
)

func TestForecastPredictsWhenResourceRunsOut(t *testing.T) {
	var s usageforecast.Series
	now := observeSamples(&s, 100, func(x float64) float64 { return 20 + 10*x/hour })
	at, ok := s.PredictExhaustion(100, now, 10*hour)
	if !ok || at < 7*hour || at > 8*hour {
		t.Errorf("PredictExhaustion(100) for 20 plus 10 per hour = %g, %v, want a time shortly before 8 hours", at, ok)
	}
	if at, ok := s.PredictExhaustion(100, now, 5*hour); ok {
		t.Errorf("PredictExhaustion(100) within 5 hours = %g, want no exhaustion", at)
	}
	if at, ok := s.PredictExhaustion(10, now, 5*hour); !ok || at != now {
		t.Errorf("PredictExhaustion(10) = %g, %v, want the current time %g", at, ok, now)
	}
}

func TestChosenBatchSizeFitsTimeBudget(t *testing.T) {
	draw := newNoiseSource(1)
	var w usageforecast.PassCostModel
	if got := usageforecast.MaxBatchWithin(&w, 0.05, 5000); got != 5000 {
		t.Errorf("MaxBatchWithin() without observations = %d, want the maximum 5000", got)
	}
	for i := range 200 { // A pass takes 2 ms plus 10 µs per job.
		jobs := float64(100 + i*37%3000)
		w.Observe(jobs, 0.002+jobs*10e-6+0.0005*math.Abs(draw()))
	}
	got := usageforecast.MaxBatchWithin(&w, 0.05, 100_000)
	if got < 4000 || got > 4900 {
		t.Errorf("MaxBatchWithin(50 ms) at 2 ms plus 10 µs per job = %d, want 4000 to 4900", got)
	}
	if hi := w.Predict(float64(got)).Hi; hi > 0.05 {
		t.Errorf("upper bound of the pass time for %d jobs = %g s, want at most 0.05 s", got, hi)
	}
	if got := usageforecast.MaxBatchWithin(&w, 0.0001, 100); got != 1 {
		t.Errorf("MaxBatchWithin() with a budget below the fixed cost = %d, want 1", got)
	}
	if got := w.Predict(1000).Mean; math.Abs(got-0.0124) > 0.001 {
		t.Errorf("Predict(1000).Mean = %g s, want about 12.4 ms", got)
	}
}

func TestResourceNamesRoundTrip(t *testing.T) {
	for _, r := range usageforecast.AllResources() {
		if back, ok := usageforecast.ParseResource(r.String()); !ok || back != r {
			t.Errorf("ParseResource(%q) = %v, %v, want the same resource", r.String(), back, ok)
		}
	}
	if _, ok := usageforecast.ParseResource("gpus"); ok {
		t.Error("ParseResource(\"gpus\") succeeded, want false")
	}
}
