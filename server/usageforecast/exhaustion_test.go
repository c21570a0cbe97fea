package usageforecast_test

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/usageforecast"
)

var neverFinishes = math.Inf(1)

// drawJobDemands generates the jobs of one node, with flat or growing demand.
func drawJobDemands(t *rapid.T) []usageforecast.JobDemand {
	out := make([]usageforecast.JobDemand, rapid.IntRange(0, 6).Draw(t, "jobs"))
	for i := range out {
		out[i] = drawJobDemand(t, fmt.Sprintf("job-%d", i))
	}
	return out
}

func drawJobDemand(t *rapid.T, name string) usageforecast.JobDemand {
	d := usageforecast.JobDemand{Job: name, Finish: rapid.Float64Range(1, 10*hour).Draw(t, name+" finish"),
		Lost: rapid.Float64Range(0, 100).Draw(t, name+" lost"), Pinned: rapid.Bool().Draw(t, name+" pinned"),
		From: rapid.Float64Range(0, 3*hour).Draw(t, name+" from")}
	if rapid.Bool().Draw(t, name+" runs") {
		d.From = 0
	}
	d.Curve = usageforecast.Growing{Intercept: rapid.Float64Range(0, 40).Draw(t, name+" at first"),
		Slope: rapid.Float64Range(-10, 20).Draw(t, name+" growth") / hour, Sigma: rapid.Float64Range(0, 5).Draw(t, name+" noise")}
	if rapid.Bool().Draw(t, name+" is fitted") { // Use a fitted series, which may be flat, sloped, stepped or nearly empty.
		draw, s := newNoiseSource(rapid.Uint64().Draw(t, name+" seed")), usageforecast.NewSeries(usageforecast.Prior{Request: 30})
		slope, step := rapid.SampledFrom([]float64{0, 0, -4, 9}).Draw(t, name+" slope"), rapid.SampledFrom([]float64{0, 3}).Draw(t, name+" step")
		observeSamples(&s, rapid.IntRange(0, 200).Draw(t, name+" samples"), func(x float64) float64 {
			return 20 + slope*x/hour + step*math.Floor(x/(20*minute)) + 0.1*draw()
		})
		d.Curve, d.Start = &s, -100*minute
	}
	return d
}

func TestForecastPredictsWhenResourceRunsOutAndWhichJobsToMove(t *testing.T) {
	base := []usageforecast.JobDemand{
		{Job: "flat", Curve: usageforecast.Flat(50), Finish: neverFinishes, Lost: 1000},
		{Job: "leak", Curve: usageforecast.Growing{Intercept: 20, Slope: 30 / hour}, Finish: neverFinishes, Lost: 40},
		{Job: "small", Curve: usageforecast.Flat(5), Finish: neverFinishes, Lost: 1},
	}
	out := usageforecast.PredictExhaustion(100, base, 0, 30*minute, 5*hour)
	if want := 25.0 / 30 * hour; math.Abs(out.At-want) > 1 || len(out.Move) != 0 {
		t.Errorf("PredictExhaustion() = %+v, want exhaustion at %g s and no job to move yet", out, want)
	}
	out = usageforecast.PredictExhaustion(100, base, 40*minute, 30*minute, 5*hour)
	if !out.Enough || !slices.Equal(out.Move, []string{"leak"}) || out.Lost != 40 {
		t.Errorf("PredictExhaustion() ten minutes before exhaustion = %+v, want only the leaking job moved", out)
	}
	base[1].Pinned = true
	out = usageforecast.PredictExhaustion(100, base, 40*minute, 30*minute, 2*hour)
	if !slices.Equal(out.Move, []string{"flat"}) {
		t.Errorf("PredictExhaustion() with the leaking job pinned = %+v, want the large job moved", out)
	}
	base[0].Pinned = true
	if out = usageforecast.PredictExhaustion(100, base, 40*minute, 30*minute, 5*hour); out.Enough || out.Move != nil {
		t.Errorf("PredictExhaustion() with both large jobs pinned = %+v, want Enough = false and no job moved", out)
	}
	if out = usageforecast.PredictExhaustion(1000, base, 0, hour, 5*hour); !math.IsInf(out.At, 1) || !math.IsInf(out.Soonest, 1) {
		t.Errorf("PredictExhaustion() with ample capacity = %+v, want no exhaustion", out)
	}
}

// TestCheapestJobsThatPreventResourceExhaustionAreMoved checks that moving the chosen jobs prevents
// exhaustion, and that no cheaper choice would. The greedy choice for more than twelve jobs only
// has to be sufficient.
func TestCheapestJobsThatPreventResourceExhaustionAreMoved(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := drawJobDemands(t)
		for range rapid.SampledFrom([]int{0, 12}).Draw(t, "more") {
			all = append(all, drawJobDemand(t, fmt.Sprintf("more-%d", len(all))))
		}
		const capacity, horizon = 80.0, 6 * hour
		out := usageforecast.PredictExhaustion(capacity, all, 0, horizon, horizon)
		without := func(gone []string) []usageforecast.JobDemand {
			return slices.DeleteFunc(slices.Clone(all), func(d usageforecast.JobDemand) bool { return slices.Contains(gone, d.Job) })
		}
		if out.Soonest > out.At {
			t.Fatalf("PredictExhaustion() = %+v, want Soonest no later than At", out)
		}
		if !out.Enough {
			return
		}
		after := usageforecast.PredictExhaustion(capacity, without(out.Move), 0, 0, horizon)
		if !math.IsInf(after.Soonest, 1) {
			t.Fatalf("after moving %v, PredictExhaustion() predicts exhaustion at %g, want none", out.Move, after.Soonest)
		}
		for _, d := range all {
			if d.Pinned && slices.Contains(out.Move, d.Job) {
				t.Fatalf("PredictExhaustion() moves the pinned job %s, want only unpinned jobs moved", d.Job)
			}
			one := usageforecast.FreeCapacityOverTime(capacity, without([]string{d.Job}), 0, horizon)
			fits := !slices.ContainsFunc(one, func(f usageforecast.FreeCapacity) bool { return f.Amount < 0 })
			if len(all) <= 12 && !d.Pinned && d.Lost < out.Lost-1e-9 && fits {
				t.Fatalf("PredictExhaustion() moves %v and loses %g, want the cheaper move of %s, which loses %g", out.Move, out.Lost, d.Job, d.Lost)
			}
		}
	})
}

func TestFreeCapacityAccountsForGrowingJob(t *testing.T) {
	free := usageforecast.FreeCapacityOverTime(100, []usageforecast.JobDemand{
		{Job: "grows", Curve: usageforecast.Growing{Intercept: 10, Slope: 10 / hour}, Finish: 4 * hour},
		{Job: "ends", Curve: usageforecast.Flat(50), Finish: hour},
	}, 0, 8*hour)
	want := []usageforecast.FreeCapacity{{At: 0, Amount: 30}, {At: hour, Amount: 50}, {At: 4 * hour, Amount: 100}}
	if !slices.Equal(free, want) {
		t.Errorf("FreeCapacityOverTime() = %v, want %v", free, want)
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
	if f := w.FittedLine(); math.Abs(f.Slope-10e-6) > 1e-6 || math.Abs(f.Intercept-0.0024) > 0.001 {
		t.Errorf("FittedLine() = %+v, want a slope near 10 µs and an intercept near 2.4 ms", f)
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
