package inspectcmd

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"unicode/utf8"

	"pgregory.net/rapid"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/display"
	"llmos/server/usageforecast"
	"llmos/test/harness/clitest"
)

// exampleUsageSamples returns resource samples for one job with four demand patterns: flat,
// growing, growing to a plateau, and stepped.
func exampleUsageSamples(samples int) []usageSample {
	var out []usageSample
	wobble := func(i int) float64 { return math.Sin(float64(i * i)) }
	for i := range samples {
		t := float64(i) * 30
		out = append(out,
			usageSample{usageforecast.CPU, t, 7.5 + 0.3*wobble(i)},
			usageSample{usageforecast.HostMemory, t, (24+6*t/3600)*(1<<30) + 1e8*wobble(i+1)},
			usageSample{usageforecast.DeviceMemory, t, 72e9*math.Min(1, 0.2+t/1500) + 5e7*wobble(i+2)},
			usageSample{usageforecast.Disk, t, 1e9 + 14e9*math.Floor(t/1500)})
	}
	return out
}

func TestUsageForecastOutputMatchesGoldenFile(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	showForecast(a, "train-1", fitResourceForecasts(exampleUsageSamples(361), 0))
	clitest.CheckGolden(t, "forecast.golden", out.String())
}

func TestForecastChartFitsTerminalWidth(t *testing.T) {
	for _, width := range []int{clibase.MinTerminalWidth, 60, 200} {
		a, out, _ := clitest.NewTestApp()
		a.OutTTY, a.TerminalWidth = true, func() int { return width }
		a.LookupEnv = func(name string) (string, bool) { return "1", name == "NO_COLOR" }
		for _, o := range fitResourceForecasts(exampleUsageSamples(200), 0) {
			out.Reset()
			a.Printf("%s", o.renderTextChart(width))
			for _, line := range strings.Split(out.String(), "\n") {
				if n := utf8.RuneCountInString(line); n > width {
					t.Errorf("a chart line has %d columns, want at most %d: %s", n, width, line)
				}
			}
		}
	}
}

// TestForecastChartRendersArbitrarySamples checks that random samples always produce a chart with the
// expected rows and never cause a panic.
func TestForecastChartRendersArbitrarySamples(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var samples []usageSample
		at := 0.0
		for range rapid.IntRange(1, 80).Draw(t, "samples") {
			at += rapid.Float64Range(1e-3, 1e6).Draw(t, "gap")
			samples = append(samples, usageSample{usageforecast.Disk, at, rapid.OneOf(rapid.Just(0.0), rapid.Float64Range(0, 1e18)).Draw(t, "value")})
		}
		a, out, _ := clitest.NewTestApp()
		showForecast(a, "any", fitResourceForecasts(samples, 0))
		if strings.Contains(out.String(), "NaN") || strings.Count(out.String(), "\n") < display.ChartHeight+6 {
			t.Fatalf("showForecast() printed\n%s\nwant a complete chart without NaN", out.String())
		}
	})
}

// TestUsageSamplesAreParsedFromCSV checks that every well-formed file is accepted, and that the error for an
// invalid field has the right line number.
func TestUsageSamplesAreParsedFromCSV(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var text strings.Builder
		lines := rapid.IntRange(1, 30).Draw(t, "lines")
		for i := range lines {
			fmt.Fprintf(&text, "%d, %s, %g\n", i*10, rapid.SampledFrom(usageforecast.AllResources()).Draw(t, "resource"), rapid.Float64Range(0, 1e15).Draw(t, "value"))
		}
		got, err := readSamplesCSV("f", strings.NewReader(text.String()))
		if err != nil || len(got) != lines {
			t.Fatalf("readSamplesCSV() returned %d samples, %v; want %d", len(got), err, lines)
		}
		bad := rapid.IntRange(1, lines).Draw(t, "faulty line")
		all := strings.Split(text.String(), "\n")
		all[bad-1] = rapid.SampledFrom([]string{"x,cpu,1", "1,cpu,NaN", "1,cpu,1e999", "1,CPU,1", "1,cpu", "1,cpu,1,1", "-1,cpu,1"}).Draw(t, "fault")
		if _, err = readSamplesCSV("f", strings.NewReader(strings.Join(all, "\n"))); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("f:%d:", bad)) {
			t.Fatalf("readSamplesCSV() with the invalid line %d (%q) returned %v, want an error with that line number",
				bad, all[bad-1], err)
		}
	})
}

func TestForecastExampleUsesFittedValues(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	if err := runForecastExample(a, &forecastFlags{}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"C = C0 + a*T = 10 + 1*100 = 110 cores", "D = D0 + b*T = 10 + 1*100 = 110 GB", "R = R0 + g*T = 10 + 0.05*100 = 15 units"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("runForecastExample() printed\n%s\nwant it to contain %q", out, want)
		}
	}
	before := exampleDemandCurves[0].slope
	exampleDemandCurves[0].slope = 2
	defer func() { exampleDemandCurves[0].slope = before }()
	out.Reset()
	if err := runForecastExample(a, &forecastFlags{}); err != nil || !strings.Contains(out.String(), "10 + 2*100 = 210 cores") {
		t.Errorf("runForecastExample() with slope 2 returned %v and printed\n%s\nwant a forecast of 210 cores", err, out)
	}
}
