package usageforecast_test

import (
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/usageforecast"
)

const (
	sampleInterval = 30.0 // seconds between samples
	minute         = 60.0
	hour           = 3600.0
)

// observeSamples passes the given number of samples of value(t) to s, starting at time 0. It
// returns the time of the last sample.
func observeSamples(s *usageforecast.Series, samples int, value func(t float64) float64) (endTime float64) {
	t := 0.0
	for i := range samples {
		t = float64(i) * sampleInterval
		s.Observe(t, value(t))
	}
	return t
}

// newNoiseSource returns a seeded generator of independent standard normal values.
func newNoiseSource(seed uint64) func() float64 {
	r := rand.New(rand.NewPCG(seed, 1))
	return r.NormFloat64
}

// TestForecastExtrapolatesNoiselessLinearTrend fits three exact lines, which must predict 110
// cores, 110 GB and 15 scheduling units at T = 100.
func TestForecastExtrapolatesNoiselessLinearTrend(t *testing.T) {
	for _, c := range []struct {
		zero, slope, want float64
	}{{10, 1, 110}, {10, 1, 110}, {10, 0.05, 15}} {
		s := usageforecast.Series{}
		for T := 0.0; T <= 60; T++ {
			s.Observe(T, c.zero+c.slope*T)
		}
		got := s.Predict(100)
		if math.Abs(got.Mean-c.want) > 0.01*c.want || got.Lo > c.want || got.Hi < c.want {
			t.Errorf("Predict(100) for the line %g + %g T = %+v, want %g", c.zero, c.slope, got, c.want)
		}
		if !s.HasTrend() {
			t.Errorf("HasTrend() for the line %g + %g T = false, want true; fitted line %+v", c.zero, c.slope, s.FittedLine())
		}
	}
}

func TestForecastRecoversLinearTrendFromNoise(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		zero := rapid.Float64Range(1, 1e12).Draw(t, "zero")
		growth := rapid.Float64Range(0.5, 50).Draw(t, "growth per hour, of zero")
		share := rapid.Float64Range(0, 0.02).Draw(t, "noise, of zero")
		draw := newNoiseSource(rapid.Uint64().Draw(t, "seed"))
		s := usageforecast.Series{}
		end := observeSamples(&s, 240, func(x float64) float64 {
			return zero*(1+growth*x/hour) + zero*share*draw()
		})
		if !s.HasTrend() {
			t.Fatalf("HasTrend() for a noisy growing series = false, want true; fitted line %+v", s.FittedLine())
		}
		want := zero * (1 + growth*(end+30*minute)/hour)
		if got := s.Predict(end + 30*minute); math.Abs(got.Mean-want) > 0.15*want {
			t.Fatalf("Predict() 30 minutes ahead = %+v, want within 15%% of %g", got, want)
		}
	})
}

func TestForecastFitsTrendAtAnySampleInterval(t *testing.T) {
	for _, gap := range []float64{0.01, 1, minute, hour, 24 * hour, 30 * 24 * hour} {
		s := usageforecast.Series{}
		for i := range 60 {
			s.Observe(float64(i)*gap, 10+float64(i))
		}
		if got := s.Predict(100 * gap); !s.HasTrend() || math.Abs(got.Mean-110) > 0.5 {
			t.Errorf("with one sample per %g s, HasTrend() = %v and Predict() = %+v, want true and a mean of 110; fitted line %+v", gap, s.HasTrend(), got, s.FittedLine())
		}
	}
}

// TestFlatNoisySeriesRarelyShowsTrend feeds a constant with independent noise for 200 seeds. The
// slope must almost never be significant, and the prediction interval must cover future values.
func TestFlatNoisySeriesRarelyShowsTrend(t *testing.T) {
	falseTrends, passed, trials := 0, 0, 200
	for seed := range trials {
		draw := newNoiseSource(uint64(seed))
		s := usageforecast.Series{}
		end := observeSamples(&s, 300, func(float64) float64 { return 100 + 3*draw() })
		if s.HasTrend() {
			falseTrends++
		}
		if v := 100 + 3*draw(); v > s.Predict(end+hour).Hi {
			passed++
		}
	}
	if falseTrends > trials/20 {
		t.Errorf("HasTrend() = true for %d of %d flat series, want at most 5%%", falseTrends, trials)
	}
	if passed > trials/20 {
		t.Errorf("%d of %d values exceed the 99%% upper bound, want at most 5%%", passed, trials)
	}
}

// TestAutocorrelatedNoiseRarelyShowsTrend checks the correction for autocorrelation, without which
// drifting noise would look like a trend.
func TestAutocorrelatedNoiseRarelyShowsTrend(t *testing.T) {
	wrong, trials := 0, 200
	for seed := range trials {
		draw, x := newNoiseSource(uint64(seed)), 0.0
		s := usageforecast.Series{}
		observeSamples(&s, 400, func(float64) float64 {
			x = 0.8*x + draw()
			return 100 + x
		})
		if s.HasTrend() {
			wrong++
		}
	}
	if wrong > trials/8 {
		t.Errorf("HasTrend() = true for %d of %d autocorrelated series, want at most 1 in 8", wrong, trials)
	}
}

func TestSingleOutlierDoesNotChangeForecast(t *testing.T) {
	draw := newNoiseSource(7)
	s := usageforecast.Series{}
	end := observeSamples(&s, 200, func(x float64) float64 { return 100 + 10*x/hour + draw() })
	before := s.Predict(end + hour)
	s.Observe(end+sampleInterval, 10_000)
	s.Observe(end+2*sampleInterval, 100+10*(end+2*sampleInterval)/hour)
	after := s.Predict(end + hour)
	if changes, _, _ := s.CurrentPhase(); changes != 0 || math.Abs(after.Mean-before.Mean) > 2 {
		t.Errorf("one outlier caused %d phase changes and moved the predicted mean from %g to %g, want no phase change and a move of at most 2", changes, before.Mean, after.Mean)
	}
}

func TestForecastDetectsEndOfWarmUp(t *testing.T) {
	draw := newNoiseSource(3)
	s := usageforecast.Series{}
	end := observeSamples(&s, 400, func(x float64) float64 {
		if x < 200*sampleInterval { // Usage grows quickly during the warm-up.
			return 10 + 60*x/hour + 0.5*draw()
		}
		return 110 + 0.5*draw() // Usage is steady after the warm-up.
	})
	changes, start, _ := s.CurrentPhase()
	if changes != 1 || math.Abs(start-200*sampleInterval) > 5*sampleInterval {
		t.Errorf("CurrentPhase() reports %d changes, the last at %g s, want one near %g s", changes, start, 200*sampleInterval)
	}
	if got := s.Predict(end + 10*hour); s.HasTrend() || math.Abs(got.Mean-110) > 1 {
		t.Errorf("after the warm-up, HasTrend() = %v and Predict() = %+v, want false and a mean of 110", s.HasTrend(), got)
	}
}

// TestForecastHandlesStepwiseGrowth models disk usage that grows by a checkpoint of size 20 every
// ten minutes, and is flat in between.
func TestForecastHandlesStepwiseGrowth(t *testing.T) {
	draw := newNoiseSource(5)
	stairs := func(x float64) float64 { return 5 + 20*math.Floor(x/(10*minute)) }
	s := usageforecast.Series{}
	end := observeSamples(&s, 150, func(x float64) float64 { return stairs(x) + 0.05*draw() })
	if !s.HasTrend() {
		t.Fatal("HasTrend() for stepwise growth = false, want true")
	}
	for ahead := sampleInterval; ahead <= 2*hour; ahead += sampleInterval {
		got, want := s.Predict(end+ahead), stairs(end+ahead)
		if got.Hi < want || math.Abs(got.Mean-want) > 25 || got.Hi > want+70 {
			t.Fatalf("Predict() %g s ahead = %+v, want a mean near %g and an upper bound above it", ahead, got, want)
		}
	}
}

// TestPredictionBoundsAreFiniteAndOrdered feeds random samples, including NaN, infinite and
// negative values. The prediction must remain finite, with Lo <= Mean <= Hi.
func TestPredictionBoundsAreFiniteAndOrdered(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := usageforecast.Series{}
		x := 0.0
		for range rapid.IntRange(0, 300).Draw(t, "samples") {
			x += rapid.Float64Range(-10, 1e4).Draw(t, "gap")
			s.Observe(x, rapid.OneOf(rapid.Float64Range(0, 1e12), rapid.Just(0.0), rapid.Just(math.NaN()),
				rapid.Just(math.Inf(1)), rapid.Just(-1.0), rapid.Float64Range(1e3, 1.1e3)).Draw(t, "value"))
		}
		got := s.Predict(rapid.Float64Range(0, 1e7).Draw(t, "at"))
		for _, v := range []float64{got.Mean, got.Lo, got.Hi} {
			if math.IsNaN(v) || math.IsInf(v, 0) || v < 0 {
				t.Fatalf("Predict() = %+v, want finite, non-negative values", got)
			}
		}
		if got.Lo > got.Mean || got.Mean > got.Hi {
			t.Fatalf("Predict() = %+v, want Lo <= Mean <= Hi", got)
		}
	})
}

func TestForecastIsIndependentOfUnit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seed, slope := rapid.Uint64().Draw(t, "seed"), rapid.Float64Range(0, 20).Draw(t, "slope")
		a, b := usageforecast.Series{}, usageforecast.Series{}
		draw := newNoiseSource(seed)
		end := observeSamples(&a, 200, func(x float64) float64 { return 50 + slope*x/hour + draw() })
		draw = newNoiseSource(seed)
		const unit = 1 << 30
		observeSamples(&b, 200, func(x float64) float64 { return unit * (50 + slope*x/hour + draw()) })
		p, q := a.Predict(end+hour), b.Predict(end+hour)
		if a.HasTrend() != b.HasTrend() || math.Abs(q.Hi/unit-p.Hi) > 1e-6*p.Hi {
			t.Fatalf("Predict() = %+v in small units and %+v in units of 2^30, want the same trend and scaled bound", p, q)
		}
	})
}

// TestLongSeriesStaysNumericallyStable checks that rounding errors and covariance windup do not
// degrade the fit over 200,000 samples.
func TestLongSeriesStaysNumericallyStable(t *testing.T) {
	draw := newNoiseSource(11)
	s := usageforecast.Series{}
	end := observeSamples(&s, 200_000, func(x float64) float64 { return 50 + 0.5*x/hour + draw() })
	want := 50 + 0.5*(end+hour)/hour
	if got := s.Predict(end + hour); math.Abs(got.Mean-want) > 2 || got.Hi-got.Mean > 14 {
		t.Errorf("Predict() after 200,000 samples = %+v, want a mean near %g and an upper bound at most 14 above it", got, want)
	}
}

func TestCopiedSeriesSharesNoState(t *testing.T) {
	a := usageforecast.Series{}
	end := observeSamples(&a, 50, func(float64) float64 { return 5 })
	b := a
	b.Observe(end+1, 1000)
	if a.Predict(end) == b.Predict(end) || a.SampleCount() != 50 {
		t.Error("Observe() on a copied Series changed the original, want independent copies")
	}
}

func BenchmarkObserve(b *testing.B) {
	draw := newNoiseSource(1)
	values := make([]float64, 1024)
	for i := range values {
		values[i] = 100 + draw()
	}
	s := usageforecast.Series{}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		s.Observe(float64(i)*sampleInterval, values[i%len(values)])
	}
}

func TestForecastHasWideMarginWhenSamplesAreFew(t *testing.T) {
	var s usageforecast.Series
	if got := s.Predict(hour); got.Mean != 0 || got.Hi != 0 {
		t.Errorf("Predict() without samples = %+v, want a zero mean and upper bound", got)
	}
	observeSamples(&s, 5, func(float64) float64 { return 10 })
	if got := s.Predict(hour); got.Mean != 10 || got.Hi < 11.9 {
		t.Errorf("Predict() after 5 samples of 10 = %+v, want the mean 10 and a margin of 20%%", got)
	}
}
