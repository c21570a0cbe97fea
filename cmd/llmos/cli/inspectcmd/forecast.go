package inspectcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/display"
	"llmos/cmd/llmos/plot"
	"llmos/proto/util/humanize"
	"llmos/server/usageforecast"
)

const (
	secondsPerHour     = 3600
	forecastBandPoints = 200 // number of points in a plotted prediction band
)

const forecastLong = `Predict a running job's future resource usage from the job's usage so far.

llmos fits a linear trend to the samples of each resource, and prints the expected usage with a 98%
prediction interval. If a trend is not statistically significant, llmos predicts constant usage.
Agents collect usage samples every few seconds.

Use --samples to read usage samples from a CSV file instead of the cluster. The CSV columns are
seconds, resource and value. The resources are cpu (in cores), memory, gpu_memory and disk (in
bytes), and scheduling.

Use --example to see a forecast for synthetic data, without a job or a cluster.`

// forecastFlags holds the flags of `llmos forecast`.
type forecastFlags struct {
	example bool
	samples string
	out     string
	ahead   time.Duration
	format  clibase.OutputFormat
}

// ForecastCommand returns the command llmos forecast.
func ForecastCommand(a *clibase.App) *cobra.Command {
	var o forecastFlags
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "forecast [JOB]", Short: "Predict a job's future resource usage", Long: forecastLong,
		Args:    clibase.RequireArgCount(0, 1, "the ID or name of one job, or --example"),
		Example: "  llmos forecast train-1\n  llmos forecast train-1 --ahead 6h --out plots\n  llmos forecast train-1 --samples usage.csv\n  llmos forecast --example",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case o.example && (len(args) > 0 || o.samples != ""):
				return clibase.InvalidInputf("--example cannot be used with a job or with --samples").Hint("to see the example, run: llmos forecast --example")
			case o.example:
				return runForecastExample(a, &o)
			case len(args) == 0:
				return clibase.InvalidInputf("no job was specified").
					Hint("%s", "specify a job, or see an example with: llmos forecast --example")
			case o.ahead < 0:
				return clibase.InvalidInputf("invalid --ahead %s: must not be negative", o.ahead).Hint("specify how far past the last sample to predict, such as --ahead 2h")
			case o.samples == "":
				return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
					return runJobForecast(ctx, a, args[0], clusterSampleSource(s, args[0]), &o)
				})
			}
			return runJobForecast(cmd.Context(), a, args[0], csvSampleSource(a, o.samples), &o)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.example, "example", false, "show a demo that predicts usage at 100 hours from 60 hours of synthetic samples")
	f.StringVar(&o.samples, "samples", "", "read the job's measured usage of CPU, memory and disk from a CSV `FILE` with the columns seconds, resource and value")
	f.StringVar(&o.out, "out", "", "also save the forecast charts as SVG and PNG files in `DIR`")
	f.DurationVar(&o.ahead, "ahead", 0, "predict usage up to `DURATION` after the last sample, such as 6h (default: half of the sampled period)")
	c.AddFlags(cmd)
	o.format.AddFlag(cmd)
	return cmd
}

// resourceForecast holds the samples, fitted model and prediction horizon for one resource of a
// job.
type resourceForecast struct {
	resource      usageforecast.Resource
	series        *usageforecast.Series
	times, values []float64
	horizon       float64 // seconds since the job started
}

func (f *resourceForecast) lastSampleTime() float64 { return f.times[len(f.times)-1] }

// maxPlottedValue returns the largest value in a chart, including the prediction band.
func (f *resourceForecast) maxPlottedValue() float64 {
	top := math.SmallestNonzeroFloat32
	for _, v := range f.values {
		top = math.Max(top, v)
	}
	return math.Max(top, math.Max(f.series.Predict(f.horizon).Hi, f.series.Predict(f.lastSampleTime()).Hi))
}

func (f *resourceForecast) renderTextChart(columns int) string {
	return display.RenderChart(&display.ForecastChart{Times: f.times, Values: f.values, Series: f.series, Until: f.horizon, MaxValue: f.maxPlottedValue(),
		FormatValue: func(v float64) string { return formatResourceAmount(f.resource, v) }, FormatTime: formatSeconds}, columns)
}

// fitResourceForecasts fits a model to each resource that has samples. The results are in the order
// of usageforecast.AllResources.
func fitResourceForecasts(samples []usageSample, ahead time.Duration) []*resourceForecast {
	var job usageforecast.JobSeries
	byResource := map[usageforecast.Resource]*resourceForecast{}
	for _, m := range samples {
		o := byResource[m.resource]
		if o == nil {
			o = &resourceForecast{resource: m.resource, series: job.SeriesFor(m.resource)}
			byResource[m.resource] = o
		}
		o.series.Observe(m.seconds, m.value)
		o.times, o.values = append(o.times, m.seconds), append(o.values, m.value)
	}
	var out []*resourceForecast
	for _, r := range usageforecast.AllResources() {
		o := byResource[r]
		if o == nil {
			continue
		}
		o.horizon = o.lastSampleTime() + ahead.Seconds()
		if ahead == 0 {
			o.horizon = o.lastSampleTime() + math.Max((o.lastSampleTime()-o.times[0])/2, 60)
		}
		out = append(out, o)
	}
	return out
}

// runJobForecast fits the samples from source, prints the forecast and writes any requested plots.
func runJobForecast(ctx context.Context, a *clibase.App, job string, source sampleSource, o *forecastFlags) error {
	samples, err := source(ctx)
	if err != nil {
		return err
	}
	all := fitResourceForecasts(samples, o.ahead)
	if o.format.JSON {
		if err := printForecastJSON(a, job, all); err != nil {
			return err
		}
	} else {
		showForecast(a, job, all)
	}
	return writeForecastPlots(a, "Forecast for "+job, all, o.out)
}

func showForecast(a *clibase.App, job string, all []*resourceForecast) {
	t := a.StdoutColorizer()
	table := &clibase.Table{Header: []string{"RESOURCE", "SAMPLES", "AT T=0", "PER HOUR", "SURE", "PHASE", "NOW", "AT", "EXPECTED",
		"AT MOST"},
		RightAligned: map[int]bool{1: true, 2: true, 3: true, 5: true, 6: true, 7: true, 8: true, 9: true}}
	for _, o := range all {
		table.AddRow(o.tableRow()...)
	}
	a.Printf("%s\n\n", t.Colorize(clibase.StyleBold, clibase.SanitizeLine(job)))
	a.PrintTable(table)
	columns := clibase.DefaultTerminalWidth
	if a.OutTTY {
		columns = min(a.TerminalWidth(), clibase.MaxOutputWidth)
	}
	for _, o := range all {
		a.Printf("\n%s  %s\n", t.Colorize(clibase.StyleBold, o.resource.String()+" ("+resourceUnitName(o.resource)+")"),
			t.Colorize(clibase.StyleFaint, fmt.Sprintf("%c measured  %c expected  %c 98%% interval  %c now", display.SampleRune, display.MeanRune, display.BandRune, display.NowRune)))
		a.Printf("%s", o.renderTextChart(columns))
		a.Printf("%s\n", o.describeTrend())
	}
}

// tableRow returns the resource's row in the forecast table.
func (f *resourceForecast) tableRow() []clibase.TableCell {
	fit, end := f.series.FittedLine(), f.series.Predict(f.horizon)
	changes, _, _ := f.series.CurrentPhase()
	text := func(v float64) clibase.TableCell { return clibase.PlainCell(formatResourceAmount(f.resource, v)) }
	significant := clibase.TableCell{Text: "no", Color: clibase.StyleFaint}
	if f.series.HasTrend() {
		significant = clibase.TableCell{Text: "yes", Color: clibase.ColorGreen}
	}
	return []clibase.TableCell{clibase.PlainCell(f.resource.String()), clibase.PlainCell(fmt.Sprint(len(f.values))), text(fit.Intercept), clibase.PlainCell(formatSignedAmount(f.resource, fit.Slope*secondsPerHour)),
		significant, clibase.PlainCell(fmt.Sprint(changes + 1)), text(f.values[len(f.values)-1]), clibase.PlainCell(formatSeconds(f.horizon)), text(end.Mean), text(end.Hi)}
}

// describeTrend returns a sentence that explains the fitted trend.
func (f *resourceForecast) describeTrend() string {
	fit := f.series.FittedLine()
	changes, start, samples := f.series.CurrentPhase()
	slope := formatSignedAmount(f.resource, fit.Slope*secondsPerHour) + " per hour"
	margin := " ± " + formatResourceAmount(f.resource, fit.SlopeError*secondsPerHour)
	since := ""
	if changes > 0 {
		since = ", since " + formatSeconds(start)
	}
	switch {
	case fit.Rise != 0:
		return fmt.Sprintf("usage changes in steps of %s every %s, or %s", formatSignedAmount(f.resource, fit.Rise), formatSeconds(fit.Every), slope)
	case !f.series.IsWarmedUp():
		return fmt.Sprintf("%s in this phase%s: too few to fit a trend, so the job's resource request is used as the upper bound", humanize.Plural(samples, "sample"), since)
	case f.series.HasTrend():
		return "the trend is " + slope + margin + since
	}
	return "no significant trend (" + slope + margin + since + "), so constant usage is predicted"
}

// resourceForecastJSON is one resource in the output of `llmos forecast -o json`.
type resourceForecastJSON struct {
	Resource     string  `json:"resource"`
	Unit         string  `json:"unit"`
	Samples      int     `json:"samples"`
	Phase        int     `json:"phase"`
	PhaseStart   float64 `json:"phase_start_s"`
	Significant  bool    `json:"significant"`
	Intercept    float64 `json:"at_zero"`
	SlopePerHour float64 `json:"slope_per_hour"`
	SlopeError   float64 `json:"slope_error_per_hour"`
	Sigma        float64 `json:"sigma"`
	Now          float64 `json:"now"`
	At           float64 `json:"at_s"`
	Expected     float64 `json:"expected"`
	AtLeast      float64 `json:"at_least"`
	AtMost       float64 `json:"at_most"`
}

func printForecastJSON(a *clibase.App, job string, all []*resourceForecast) error {
	answer := struct {
		Job       string                 `json:"job"`
		Resources []resourceForecastJSON `json:"resources"`
	}{Job: job}
	for _, o := range all {
		fit, end := o.series.FittedLine(), o.series.Predict(o.horizon)
		changes, start, _ := o.series.CurrentPhase()
		answer.Resources = append(answer.Resources, resourceForecastJSON{Resource: o.resource.String(), Unit: resourceUnitName(o.resource), Samples: len(o.values),
			Phase: changes + 1, PhaseStart: start, Significant: o.series.HasTrend(), Intercept: fit.Intercept, SlopePerHour: fit.Slope * secondsPerHour,
			SlopeError: fit.SlopeError * secondsPerHour, Sigma: fit.Sigma, Now: o.values[len(o.values)-1], At: o.horizon,
			Expected: end.Mean, AtLeast: end.Lo, AtMost: end.Hi})
	}
	return json.NewEncoder(a.Out).Encode(answer)
}

// writeForecastPlots writes forecast-RESOURCE.svg and forecast-RESOURCE.png to dir. It does nothing
// if dir is empty.
func writeForecastPlots(a *clibase.App, title string, all []*resourceForecast, dir string) error {
	if dir == "" {
		return nil
	}
	path, err := a.AbsPath(dir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(path, 0o755); err != nil {
		return clibase.InvalidInputf("cannot create the directory for the charts: %w", err).Hint("set --out to a writable directory")
	}
	for _, o := range all {
		for _, kind := range []string{".svg", ".png"} {
			file := filepath.Join(path, "forecast-"+o.resource.String()+kind)
			if err := o.writePlotFile(title, file); err != nil {
				return err
			}
			a.Eprintf("wrote %s\n", file)
		}
	}
	return nil
}

// writePlotFile writes a plot of the samples, the fit and the prediction band. The time axis is in
// hours.
func (f *resourceForecast) writePlotFile(title, file string) error {
	unit, scale := chooseAxisUnit(f.resource, f.maxPlottedValue())
	seen := plot.Series{Name: "samples"}
	for k, t := range f.times {
		seen.X, seen.Y = append(seen.X, t/secondsPerHour), append(seen.Y, f.values[k]/scale)
	}
	_, start, _ := f.series.CurrentPhase()
	band := plot.Band{Name: "fit and 98% prediction interval", Observed: f.lastSampleTime() / secondsPerHour, Beyond: f.horizon / secondsPerHour}
	for k := range forecastBandPoints + 1 {
		t := start + (f.horizon-start)*float64(k)/forecastBandPoints
		i := f.series.Predict(t)
		band.X, band.Mean = append(band.X, t/secondsPerHour), append(band.Mean, i.Mean/scale)
		band.Lo, band.Hi = append(band.Lo, i.Lo/scale), append(band.Hi, i.Hi/scale)
	}
	return plot.WriteBandChart(title+": "+f.resource.String(), "training time T (hours)", unit, []plot.Band{band}, []plot.Series{seen}, file)
}

// resourceUnitName returns the name of the unit in which r is measured.
func resourceUnitName(r usageforecast.Resource) string {
	switch r {
	case usageforecast.CPU:
		return "cores"
	case usageforecast.Scheduling:
		return "work"
	}
	return "bytes"
}

// chooseAxisUnit returns the unit for an axis with the maximum peak, and the divisor that converts
// values to that unit.
func chooseAxisUnit(r usageforecast.Resource, peak float64) (unit string, scale float64) {
	if resourceUnitName(r) != "bytes" {
		return resourceUnitName(r), 1
	}
	scale = 1.0
	for _, unit = range []string{"bytes", "KiB", "MiB", "GiB", "TiB", "PiB"} {
		if peak < 1024*scale {
			break
		}
		if unit != "PiB" {
			scale *= 1024
		}
	}
	return unit, scale
}

// formatResourceAmount formats an amount of r compactly.
func formatResourceAmount(r usageforecast.Resource, v float64) string {
	if resourceUnitName(r) == "bytes" {
		sign := ""
		if v < 0 {
			sign, v = "-", -v
		}
		return sign + humanize.CompactBytes(int64(math.Round(min(v, math.MaxInt64/2))))
	}
	if v != 0 && math.Abs(v) < 1 {
		return strings.TrimSuffix(fmt.Sprintf("%.2g", v), ".0")
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", v), ".0")
}

// formatSignedAmount is like formatResourceAmount but prefixes positive amounts with "+".
func formatSignedAmount(r usageforecast.Resource, v float64) string {
	if text := formatResourceAmount(r, v); v > 0 && text != "0" {
		return "+" + text
	}
	return formatResourceAmount(r, v)
}

// formatSeconds formats a duration in a single unit, such as 90s or 2.5h.
func formatSeconds(seconds float64) string {
	switch {
	case seconds < 120:
		return fmt.Sprintf("%.0fs", seconds)
	case seconds < 2*secondsPerHour:
		return fmt.Sprintf("%.0fm", seconds/60)
	case seconds < 100*secondsPerHour:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", seconds/secondsPerHour), ".0") + "h"
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", seconds/secondsPerHour/24), ".0") + "d"
}
