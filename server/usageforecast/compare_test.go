package usageforecast_test

import (
	"encoding/csv"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/server/usageforecast"
)

// usageSeries is one time series of resource usage, with the amount that its job requested.
type usageSeries struct {
	group   string
	request float64
	t, v    []float64
}

// forecast is a method's forecast for a future time: a point estimate, and the amount that the
// method would reserve.
type forecast struct{ point, reserve float64 }

// forecastMethod is a forecasting method. Given a series and the other series of its group, make
// returns a function that forecasts from the first seen samples for ahead seconds into the future.
type forecastMethod struct {
	name string
	make func(tr usageSeries, others []usageSeries) func(seen int, ahead float64) forecast
}

// forecastMethods returns the llmos forecaster and four baselines.
func forecastMethods() []forecastMethod {
	return []forecastMethod{
		{"static request", func(tr usageSeries, _ []usageSeries) func(int, float64) forecast {
			return func(int, float64) forecast { return forecast{tr.request, tr.request} }
		}},
		{"last + 20 %", func(tr usageSeries, _ []usageSeries) func(int, float64) forecast {
			return func(seen int, _ float64) forecast {
				return forecast{tr.v[seen-1], 1.2 * tr.v[seen-1]}
			}
		}},
		{"max of last hour", func(tr usageSeries, _ []usageSeries) func(int, float64) forecast {
			return func(seen int, _ float64) forecast {
				limit := 0.0
				for i := seen - 1; i >= 0 && tr.t[i] > tr.t[seen-1]-hour; i-- {
					limit = max(limit, tr.v[i])
				}
				return forecast{limit, limit}
			}
		}},
		{"group p95", func(_ usageSeries, others []usageSeries) func(int, float64) forecast {
			var all []float64
			for _, o := range others {
				all = append(all, o.v...)
			}
			slices.Sort(all)
			p := all[int(0.95*float64(len(all)-1))]
			return func(int, float64) forecast { return forecast{p, p} }
		}},
		{"llmos", func(tr usageSeries, _ []usageSeries) func(int, float64) forecast {
			s, fed := usageforecast.Series{}, 0
			return func(seen int, ahead float64) forecast {
				for ; fed < seen; fed++ {
					s.Observe(tr.t[fed], tr.v[fed])
				}
				p := s.PredictWithRequest(tr.t[seen-1]+ahead, tr.request)
				return forecast{p.Mean, p.Hi}
			}
		}},
	}
}

// accuracyScore accumulates a method's accuracy over many forecasts.
type accuracyScore struct {
	violations, checks       float64
	reserved, unused         float64 // reserved and unused amounts, summed as fractions of the job's request
	error5, error60, n5, n60 float64
}

func (s accuracyScore) formatRow(name string) string {
	return fmt.Sprintf("%-18s violations %5.2f %%   reserved %5.1f %% of request   unused %5.1f %% of reserved   MAPE 5 min %6.2f %%, 1 h %6.2f %%",
		name, 100*s.violations/s.checks, 100*s.reserved/s.checks, 100*s.unused/s.reserved, 100*s.error5/s.n5, 100*s.error60/s.n60)
}

// scoreForecastMethod scores a method by requesting forecasts for 5 minutes and 1 hour ahead, every ten
// minutes.
func scoreForecastMethod(m forecastMethod, tracks []usageSeries) accuracyScore {
	var s accuracyScore
	for i, tr := range tracks {
		var others []usageSeries
		for j, o := range tracks {
			if j != i && o.group == tr.group {
				others = append(others, o)
			}
		}
		ask := m.make(tr, others)
		next := 10 * minute
		for k, t := range tr.t {
			if t-tr.t[0] < next {
				continue
			}
			next += 10 * minute
			for _, ahead := range []float64{5 * minute, hour} {
				at, found := slices.BinarySearch(tr.t, t+ahead)
				if !found && (at >= len(tr.t) || tr.t[at] > t+ahead+2*minute) {
					continue
				}
				s.addForecast(ask(k+1, tr.t[at]-t), tr.v[at], tr.request, ahead)
			}
		}
	}
	return s
}

func (s *accuracyScore) addForecast(f forecast, actual, request, ahead float64) {
	s.checks++
	if actual > f.reserve*(1+1e-9) {
		s.violations++
	}
	s.reserved += f.reserve / request
	s.unused += max(f.reserve-actual, 0) / request
	if actual < request/1000 {
		return // A relative error is meaningless for a value this small.
	}
	if e := math.Abs(f.point-actual) / actual; ahead == hour {
		s.error60, s.n60 = s.error60+e, s.n60+1
	} else {
		s.error5, s.n5 = s.error5+e, s.n5+1
	}
}

// usagePatterns returns generators for typical usage patterns of training and serving jobs: flat
// after a warm-up, growing, and only appearing to grow.
func usagePatterns() map[string]func(draw func() float64, level float64) func(t float64) float64 {
	return map[string]func(func() float64, float64) func(float64) float64{
		"flat (cpu, device memory)": func(draw func() float64, level float64) func(float64) float64 {
			x := 0.0
			return func(float64) float64 { x = 0.6*x + 0.8*draw(); return level * (1 + 0.03*x) }
		},
		"warm-up, then flat": func(draw func() float64, level float64) func(float64) float64 {
			return func(t float64) float64 { return level * (min(1, 0.1+t/(40*minute)) + 0.01*draw()) }
		},
		"leak (host memory)": func(draw func() float64, level float64) func(float64) float64 {
			return func(t float64) float64 { return level * (0.2 + 0.06*t/hour + 0.01*draw()) }
		},
		"stairs (disk, checkpoints)": func(draw func() float64, level float64) func(float64) float64 {
			period := (20 + 10*math.Abs(draw())) * minute
			return func(t float64) float64 {
				return level * (0.05 + 0.05*math.Floor(t/period) + 0.0005*math.Abs(draw()))
			}
		},
		"growth (data set, cache)": func(draw func() float64, level float64) func(float64) float64 {
			return func(t float64) float64 { return level * (0.1 + 0.1*t/hour + 0.03*draw()) }
		},
		"two phases": func(draw func() float64, level float64) func(float64) float64 {
			turn := (3 + math.Abs(draw())) * hour
			return func(t float64) float64 {
				if t < turn {
					return level * (0.3 + 0.02*draw())
				}
				return level * (0.6 + 0.05*(t-turn)/hour + 0.02*draw())
			}
		},
	}
}

const (
	jobsPerPattern  = 12
	hoursPerPattern = 8
)

func generateSeries(shape string) []usageSeries {
	out := make([]usageSeries, jobsPerPattern)
	for job := range out {
		draw := newNoiseSource(uint64(1000 + job))
		level := 64e9 * math.Exp(0.5*draw())
		value, tr := usagePatterns()[shape](draw, level), usageSeries{group: shape}
		for t := 0.0; t < hoursPerPattern*hour; t += sampleInterval {
			tr.t, tr.v = append(tr.t, t), append(tr.v, max(value(t), 0))
		}
		tr.request = 1.3 * slices.Max(tr.v) // Users request their peak usage plus 30%.
		out[job] = tr
	}
	return out
}

// TestForecastOutperformsBaselines checks on every usage pattern that few values exceed the
// reserved amount, and that less is reserved than was requested. For growing usage, the one-hour
// forecast must beat the last observed value. Run it with -v to print the comparison table.
func TestForecastOutperformsBaselines(t *testing.T) {
	var names []string
	for name := range usagePatterns() {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, shape := range names {
		t.Run(shape, func(t *testing.T) {
			tracks, got := generateSeries(shape), map[string]accuracyScore{}
			for _, m := range forecastMethods() {
				got[m.name] = scoreForecastMethod(m, tracks)
				t.Log(got[m.name].formatRow(m.name))
			}
			ours, static, last := got["llmos"], got["static request"], got["last + 20 %"]
			limit := 0.04
			if shape == "two phases" { // No method can predict the jump, so allow for one hour of forecasts before it.
				limit = 0.1
			}
			if share := ours.violations / ours.checks; share > limit {
				t.Errorf("%.1f%% of the values exceed the forecast reservation, want at most %.0f%%", 100*share, 100*limit)
			}
			if ours.reserved > 0.9*static.reserved {
				t.Errorf("the forecast reserves %.0f%% of the requests, want at most 90%%", 100*ours.reserved/static.reserved)
			}
			if grows := strings.HasPrefix(shape, "growth") || strings.HasPrefix(shape, "leak"); grows && ours.error60/ours.n60 > 0.5*last.error60/last.n60 {
				t.Errorf("the one-hour forecast error is %.1f%%, want at most half of the last-value baseline's %.1f%%", 100*ours.error60/ours.n60, 100*last.error60/last.n60)
			}
		})
	}
}

// traceFiles lists the unpacked series of Alibaba's cluster-trace-v2026-GenAI, each with the value
// that serves as its request. The trace has 208 serving pods, sampled every 57 seconds for 22.8
// hours.
var traceFiles = []struct {
	file    string
	request float64
}{{"pod_memory_util_anon.csv", 1}, {"pod_gpu_memory_used_bytes_anon.csv", 51_527_024_640}, {"pod_gpu_duty_cycle_anon.csv", 100}}

// BenchmarkRealSeries compares the methods on real series. Set FORECAST_DIR to the directory that
// contains traceFiles. It prints the comparison table and reports how many series end with a
// significant trend.
func BenchmarkRealSeries(b *testing.B) {
	dir := os.Getenv("FORECAST_DIR")
	if dir == "" {
		b.Skip("set FORECAST_DIR to the directory with the trace, which is not part of the repository")
	}
	for _, f := range traceFiles {
		b.Run(f.file, func(b *testing.B) {
			tracks := readTraceSeries(b, filepath.Join(dir, f.file), f.request)
			significant, turns := 0, 0
			for _, tr := range tracks {
				s := usageforecast.Series{}
				for k := range tr.t {
					s.Observe(tr.t[k], tr.v[k])
				}
				changes, _, _ := s.CurrentPhase()
				turns += changes
				if s.HasTrend() {
					significant++
				}
			}
			b.Logf("%d series, %d with a significant slope at the end, %.1f changes of phase each", len(tracks), significant, float64(turns)/float64(len(tracks)))
			for b.Loop() {
				for _, m := range forecastMethods() {
					b.Log(scoreForecastMethod(m, tracks).formatRow(m.name))
				}
			}
		})
	}
}

const minTraceSamples = 180 // minimum length of a real series, about three hours

func readTraceSeries(tb testing.TB, file string, request float64) []usageSeries {
	f, err := os.Open(file)
	if err != nil {
		tb.Fatal(err)
	}
	defer f.Close()
	r := csv.NewReader(f)
	head, err := r.Read()
	if err != nil {
		tb.Fatal(err)
	}
	time, value, pod := slices.Index(head, "timestamp_anon"), slices.Index(head, "value"), slices.Index(head, "container_ip")
	byPod, order := map[string]*usageSeries{}, []string{}
	for {
		row, err := r.Read()
		if err == io.EOF {
			break
		}
		if err != nil {
			tb.Fatal(err)
		}
		tr := byPod[row[pod]]
		if tr == nil {
			tr = &usageSeries{group: "pods", request: request}
			byPod[row[pod]], order = tr, append(order, row[pod])
		}
		t, err1 := strconv.ParseFloat(row[time], 64)
		v, err2 := strconv.ParseFloat(row[value], 64)
		if err1 != nil || err2 != nil {
			tb.Fatalf("%s has the malformed row %q, want a numeric time and value", file, row)
		}
		if n := len(tr.t); n == 0 || t > tr.t[n-1] {
			tr.t, tr.v = append(tr.t, t), append(tr.v, max(v, 0))
		}
	}
	var out []usageSeries
	for _, name := range order {
		if len(byPod[name].t) >= minTraceSamples {
			out = append(out, *byPod[name])
		}
	}
	return out
}
