package predict_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/predict"
)

const minute = int64(60_000)

func TestJobsDifferingOnlyInNumericSuffixShareRuntimeHistory(t *testing.T) {
	for _, c := range []struct{ a, b string }{{"train-17", "train-18"}, {"sweep_003", "sweep_4"}, {"eval.1", "eval"}} {
		if predict.NewJobKey("u", c.a, 8) != predict.NewJobKey("u", c.b, 8) {
			t.Errorf("NewJobKey() differs for %s and %s, want the same key", c.a, c.b)
		}
	}
	if predict.NewJobKey("u", "train-1", 8) == predict.NewJobKey("u", "train-1", 4) || predict.NewJobKey("u", "7b-train", 1) == predict.NewJobKey("u", "train", 1) {
		t.Error("NewJobKey() is equal for jobs of different sizes or names, want different keys")
	}
}

// TestRuntimePredictionFallsBackToBroaderJobGroups has one case per fallback level, each with a job
// for which the narrower groups have no history.
func TestRuntimePredictionFallsBackToBroaderJobGroups(t *testing.T) {
	var h predict.RuntimeHistory
	if got := h.PredictRuntime(predict.NewJobKey("ann", "train", 8), 0, 0); got != (predict.Prediction{}) {
		t.Fatalf("PredictRuntime() without history = %+v, want the zero prediction", got)
	}
	if got := h.PredictRuntime(predict.NewJobKey("ann", "train", 8), 0, 5*minute); got.Q50 != 5*minute || got.Q90 != 5*minute {
		t.Fatalf("PredictRuntime() with only a time limit = %+v, want the limit as Q50 and Q90", got)
	}
	for i := range 20 {
		h.Observe(predict.NewJobKey("ann", fmt.Sprintf("train-%d", i), 8), 60*minute)
		h.Observe(predict.NewJobKey("ann", fmt.Sprintf("eval-%d", i), 8), 2*minute)
		h.Observe(predict.NewJobKey("ann", fmt.Sprintf("eval-%d", i), 8), 2*minute)
		h.Observe(predict.NewJobKey("bob", fmt.Sprintf("train-%d", i), 1), 10*minute)
	}
	for _, c := range []struct {
		user, name string
		gpus       int
		jobs       int
		q50        int64
	}{
		{"ann", "train-99", 8, 20, 60 * minute},
		{"ann", "eval-99", 8, 40, 2 * minute},
		{"ann", "new", 8, 60, 2 * minute},
		{"eve", "new", 1, 20, 10 * minute},
		{"eve", "new", 64, 80, 2 * minute},
	} {
		got := h.PredictRuntime(predict.NewJobKey(c.user, c.name, c.gpus), 0, 0)
		if got.Jobs != c.jobs || got.Q50 != c.q50 {
			t.Errorf("PredictRuntime() for %s/%s on %d GPUs = %+v, want the median %d of %d jobs",
				c.user, c.name, c.gpus, got, c.q50, c.jobs)
		}
	}
}

func TestRuntimePredictionAccountsForElapsedTime(t *testing.T) {
	var h predict.RuntimeHistory
	k := predict.NewJobKey("ann", "mix", 8)
	for range 15 { // Half of the runs fail within a minute, and half run for two hours.
		h.Observe(k, minute)
		h.Observe(k, 120*minute)
	}
	young, old := h.PredictRuntime(k, 0, 0), h.PredictRuntime(k, 2*minute, 0)
	if young.Q50 != minute || old.Q50 != 120*minute {
		t.Errorf("PredictRuntime() = %+v at the start and %+v after two minutes, want medians of 1 and 120 minutes", young, old)
	}
	beyond := h.PredictRuntime(k, 300*minute, 0)
	if beyond.Q50 < 450*minute || beyond.Q90 < beyond.Q50 {
		t.Errorf("PredictRuntime() for a job older than all past runs = %+v, want about twice its age", beyond)
	}
	if got := h.PredictRuntime(k, 300*minute, 310*minute); got.Q90 != 310*minute {
		t.Errorf("PredictRuntime() with a time limit = %+v, want Q90 capped at 310 minutes", got)
	}
}

// drawRuntimeHistory generates a random run time history, and a key that may appear in it.
func drawRuntimeHistory(t *rapid.T) (*predict.RuntimeHistory, predict.JobKey) {
	h := &predict.RuntimeHistory{}
	key := func(label string) predict.JobKey {
		return predict.NewJobKey(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, label+" user"),
			rapid.SampledFrom([]string{"x", "y"}).Draw(t, label+" name"), rapid.SampledFrom([]int{1, 8}).Draw(t, label+" gpus"))
	}
	for range rapid.IntRange(1, 200).Draw(t, "finished") {
		h.Observe(key("done"), rapid.Int64Range(0, 1e9).Draw(t, "ran"))
	}
	return h, key("asked")
}

func TestRuntimeQuantilesAreOrderedAndNotBelowElapsedTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, k := drawRuntimeHistory(t)
		age := rapid.Int64Range(0, 3e9).Draw(t, "age")
		d := h.DistributionGivenAge(k, age)
		before := float64(age)
		for q := 0.0; q <= 1; q += 0.05 {
			v := d.Quantile(q)
			if v < before*(1-1e-12) {
				t.Fatalf("Quantile(%.2f) = %g, want at least %g", q, v, before)
			}
			before = v
		}
		limit := rapid.Int64Range(0, 2e9).Draw(t, "limit")
		p := h.PredictRuntime(k, age, limit)
		if p.Q50 < age || p.Q90 < p.Q50 || limit > 0 && p.Q90 > max(limit, age) {
			t.Fatalf("PredictRuntime() at age %d with limit %d = %+v, want ordered quantiles between the age and the limit", age, limit, p)
		}
	})
}

func TestOlderJobIsNotPredictedToEndSooner(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, k := drawRuntimeHistory(t)
		age := rapid.Int64Range(0, 1e9).Draw(t, "age")
		older := age + rapid.Int64Range(0, 1e9).Draw(t, "older by")
		a, b := h.DistributionGivenAge(k, age), h.DistributionGivenAge(k, older)
		if b.Quantile(0.5) < a.Quantile(0.5) && b.Quantile(0.5) < float64(older)*1.05 {
			t.Fatalf("median run time = %g at age %d and %g at age %d, want no decrease", a.Quantile(0.5), age, b.Quantile(0.5), older)
		}
	})
}

func TestPredictionConvergesForConstantRuntime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, k := drawRuntimeHistory(t)
		v := rapid.Int64Range(1, 1e9).Draw(t, "run time")
		for range 40 {
			h.Observe(k, v)
		}
		for range 128 {
			h.Observe(k, v)
		}
		if p := h.PredictRuntime(k, 0, 0); p.Q50 != v || p.Q90 != v {
			t.Fatalf("PredictRuntime() after 168 runs of %d ms = %+v, want that run time as Q50 and Q90", v, p)
		}
	})
}

func TestRuntimeHistoryEvictsUnusedJobGroups(t *testing.T) {
	var h predict.RuntimeHistory
	keep := predict.NewJobKey("kept", "job", 1)
	for i := range 60_000 {
		h.Observe(predict.NewJobKey(fmt.Sprintf("user%d", i), "job", 1), minute)
		if i%1000 == 0 {
			h.Observe(keep, 77*minute)
		}
	}
	if n := h.GroupCount(); n > 8192 {
		t.Errorf("GroupCount() = %d, want at most 8192", n)
	}
	if p := h.PredictRuntime(keep, 0, 0); p.Q50 != 77*minute {
		t.Errorf("PredictRuntime() for a frequently used key = %+v, want its median of 77 minutes", p)
	}
	if p := h.PredictRuntime(predict.NewJobKey("user1", "job", 1), 0, 0); p.Jobs <= 1 {
		t.Errorf("PredictRuntime() for the oldest key = %+v, want its own history evicted", p)
	}
}

func BenchmarkPredict(b *testing.B) {
	var h predict.RuntimeHistory
	for i := range 5000 {
		h.Observe(predict.NewJobKey(fmt.Sprintf("u%d", i%50), fmt.Sprintf("job%c-%d", 'a'+i%7, i), 1<<(i%4)), int64(i*7919%1_000_003))
	}
	k := predict.NewJobKey("u3", "jobd-9", 8)
	b.ReportAllocs()
	for b.Loop() {
		h.PredictRuntime(k, 1000, 0)
	}
}

func BenchmarkObserve(b *testing.B) {
	var h predict.RuntimeHistory
	k := predict.NewJobKey("u3", "jobd-9", 8)
	for i := 0; b.Loop(); i++ {
		h.Observe(k, int64(i*7919%1_000_003))
	}
}
