package predict_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/predict"
)

const minute = int64(60_000)

var nothing predict.Progress

func TestJobsDifferingOnlyInNumericSuffixShareRuntimeHistory(t *testing.T) {
	for _, c := range []struct{ a, b string }{{"train-17", "train-18"}, {"sweep_003", "sweep_4"}, {"eval.1", "eval"}} {
		if predict.NewJobKey("u", c.a, 8) != predict.NewJobKey("u", c.b, 8) {
			t.Errorf("%s and %s are one job's runs", c.a, c.b)
		}
	}
	if predict.NewJobKey("u", "train-1", 8) == predict.NewJobKey("u", "train-1", 4) || predict.NewJobKey("u", "7b-train", 1) == predict.NewJobKey("u", "train", 1) {
		t.Error("another size or another name is another job")
	}
}

// TestRuntimePredictionFallsBackToBroaderJobGroups has one case per fallback level, each with a job for
// which the narrower groups have no history.
func TestRuntimePredictionFallsBackToBroaderJobGroups(t *testing.T) {
	var h predict.RuntimeHistory
	if got := h.PredictRuntime(predict.NewJobKey("ann", "train", 8), 0, nothing, 0); got != (predict.Prediction{}) {
		t.Fatalf("nothing is known: %+v", got)
	}
	if got := h.PredictRuntime(predict.NewJobKey("ann", "train", 8), 0, nothing, 5*minute); got.Q50 != 5*minute || got.Q90 != 5*minute {
		t.Fatalf("only the limit is known: %+v", got)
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
		from       string
		q50        int64
	}{
		{"ann", "train-99", 8, "runs of this job", 60 * minute},
		{"ann", "eval-99", 8, "runs of this job", 2 * minute},
		{"ann", "new", 8, "the user's jobs of this size", 2 * minute},
		{"eve", "new", 1, "jobs of this size", 10 * minute},
		{"eve", "new", 64, "all jobs", 2 * minute},
	} {
		got := h.PredictRuntime(predict.NewJobKey(c.user, c.name, c.gpus), 0, nothing, 0)
		if got.Source != c.from || got.Q50 != c.q50 {
			t.Errorf("%s/%s on %d: %+v, want the median %d from %q", c.user, c.name, c.gpus, got, c.q50, c.from)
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
	young, old := h.PredictRuntime(k, 0, nothing, 0), h.PredictRuntime(k, 2*minute, nothing, 0)
	if young.Q50 != minute || old.Q50 != 120*minute || old.Mean < 119*minute {
		t.Errorf("at the start %+v, after two minutes %+v", young, old)
	}
	beyond := h.PredictRuntime(k, 300*minute, nothing, 0)
	if beyond.Q50 < 450*minute || beyond.Q90 < beyond.Q50 {
		t.Errorf("beyond all that is known: %+v, want about twice the age", beyond)
	}
	if got := h.PredictRuntime(k, 300*minute, nothing, 310*minute); got.Q90 != 310*minute {
		t.Errorf("the time limit is no cap: %+v", got)
	}
}

func TestPredictRuntimeUsesReportedProgress(t *testing.T) {
	var h predict.RuntimeHistory
	k := predict.NewJobKey("ann", "train", 8)
	h.Observe(k, minute)
	p := predict.Progress{Done: 1000, Total: 4000, PerSecond: 10}
	got := h.PredictRuntime(k, 2*minute, p, 0)
	if want := 2*minute + 300_000; got.Q50 != want || got.Q90 <= want || got.Q90 > want+60_000 || got.Source != "the job's reported progress" {
		t.Errorf("3,000 steps at 10 a second: %+v, want %d", got, want)
	}
	p.Error = 0.5
	if wide := h.PredictRuntime(k, 2*minute, p, 0); wide.Q90 <= got.Q90 || wide.Q50 != got.Q50 {
		t.Errorf("a rate less sure gives %+v, a surer one %+v", wide, got)
	}
	few := h.PredictRuntime(k, 0, predict.Progress{Done: 3, Total: 4000, PerSecond: 10}, 0)
	if few.Source != "runs of this job" {
		t.Errorf("three steps are believed: %+v", few)
	}
}

// history generates a random run time history, and a key that may appear in it.
func history(t *rapid.T) (*predict.RuntimeHistory, predict.JobKey) {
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
		h, k := history(t)
		age := rapid.Int64Range(0, 3e9).Draw(t, "age")
		d := h.DistributionGivenAge(k, age)
		before := float64(age)
		for q := 0.0; q <= 1; q += 0.05 {
			v := d.Quantile(q)
			if v < before*(1-1e-12) {
				t.Fatalf("quantile %.2f is %g, below %g", q, v, before)
			}
			before = v
		}
		if m := d.Mean(); m < float64(age) || m > d.Quantile(1)*(1+1e-12) {
			t.Fatalf("mean %g outside of %d..%g", m, age, d.Quantile(1))
		}
		limit := rapid.Int64Range(0, 2e9).Draw(t, "limit")
		p := h.PredictRuntime(k, age, predict.Progress{Done: rapid.Float64Range(0, 100).Draw(t, "done"),
			Total: rapid.Float64Range(0, 100).Draw(t, "total"), PerSecond: rapid.Float64Range(0, 5).Draw(t, "rate")}, limit)
		if p.Q50 < age || p.Q90 < p.Q50 || p.Mean < age || limit > 0 && p.Q90 > max(limit, age) {
			t.Fatalf("age %d, limit %d: %+v", age, limit, p)
		}
	})
}

func TestOlderJobIsNotPredictedToEndSooner(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, k := history(t)
		age := rapid.Int64Range(0, 1e9).Draw(t, "age")
		older := age + rapid.Int64Range(0, 1e9).Draw(t, "older by")
		a, b := h.DistributionGivenAge(k, age), h.DistributionGivenAge(k, older)
		if b.Quantile(0.5) < a.Quantile(0.5) && b.Quantile(0.5) < float64(older)*1.05 {
			t.Fatalf("at %d the median is %g, at %d it is %g", age, a.Quantile(0.5), older, b.Quantile(0.5))
		}
	})
}

func TestPredictionConvergesForConstantRuntime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, k := history(t)
		v := rapid.Int64Range(1, 1e9).Draw(t, "run time")
		for range 40 {
			h.Observe(k, v)
		}
		for range 128 {
			h.Observe(k, v)
		}
		if p := h.PredictRuntime(k, 0, nothing, 0); p.Q50 != v || p.Q90 != v {
			t.Fatalf("after a hundred runs of %d: %+v", v, p)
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
		t.Errorf("%d groups are remembered", n)
	}
	if p := h.PredictRuntime(keep, 0, nothing, 0); p.Q50 != 77*minute {
		t.Errorf("a key in use was forgotten: %+v", p)
	}
	if p := h.PredictRuntime(predict.NewJobKey("user1", "job", 1), 0, nothing, 0); p.Source == "runs of this job" {
		t.Errorf("the oldest key is still known: %+v", p)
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
		h.PredictRuntime(k, 1000, nothing, 0)
	}
}

func BenchmarkObserve(b *testing.B) {
	var h predict.RuntimeHistory
	k := predict.NewJobKey("u3", "jobd-9", 8)
	for i := 0; b.Loop(); i++ {
		h.Observe(k, int64(i*7919%1_000_003))
	}
}
