package inspectcmd

import (
	"fmt"
	"math"
	"strconv"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/server/usageforecast"
)

// Parameters of `llmos forecast --example`. Each demand grows linearly from its value at T = 0. The
// example samples each line hourly for 60 hours and predicts the value at 100 hours.
const (
	exampleHours        = 100
	exampleSampledHours = 60
)

var exampleDemandCurves = []struct {
	letter, growth string // symbols for the demand and its slope in the printed formula
	resource       usageforecast.Resource
	unit           string
	zero, slope    float64
}{
	{"C", "a", usageforecast.CPU, "cores", 10, 1},
	{"D", "b", usageforecast.Disk, "GB", 10, 1},
	{"R", "g", usageforecast.Scheduling, "units of scheduling work", 10, 0.05},
}

// exampleDigits is the number of significant digits shown for a fitted coefficient. Further digits
// would be smaller than the error of the fit.
const exampleDigits = 3

// runForecastExample fits the example's samples and prints the result.
func runForecastExample(a *clibase.App, o *forecastFlags) error {
	var samples []usageSample
	for T := 0.0; T <= exampleSampledHours; T++ {
		for _, l := range exampleDemandCurves {
			samples = append(samples, usageSample{l.resource, T * secondsPerHour, (l.zero + l.slope*T) * exampleUnitScale(l.unit)})
		}
	}
	all := fitResourceForecasts(samples, 0)
	for _, e := range all {
		e.horizon = exampleHours * secondsPerHour
	}
	if o.format.JSON {
		if err := printForecastJSON(a, "example", all); err != nil {
			return err
		}
		return writeForecastPlots(a, "Worked example", all, o.out)
	}
	a.Printf("Fitted incrementally to %d samples of each resource over %d hours. Prediction for T = %d hours:\n\n", exampleSampledHours+1, exampleSampledHours, exampleHours)
	for _, l := range exampleDemandCurves {
		for _, e := range all {
			if e.resource == l.resource {
				fit, end, scale := e.series.FittedLine(), e.series.Predict(e.horizon), exampleUnitScale(l.unit)
				a.Printf("  %s = %s0 + %s*T = %s + %s*%d = %s %s  %s\n", l.letter, l.letter, l.growth, formatSignificantDigits(fit.Intercept/scale),
					formatSignificantDigits(fit.Slope*secondsPerHour/scale), exampleHours, formatSignificantDigits(end.Mean/scale), l.unit,
					a.StdoutColorizer().Colorize(clibase.StyleFaint, fmt.Sprintf("(98%% prediction interval: %s to %s)", formatSignificantDigits(end.Lo/scale), formatSignificantDigits(end.Hi/scale))))
			}
		}
	}
	return writeForecastPlots(a, "Worked example", all, o.out)
}

// exampleUnitScale returns the factor that converts the example's unit to the unit of the samples.
func exampleUnitScale(unit string) float64 {
	if unit == "GB" {
		return 1e9
	}
	return 1
}

// formatSignificantDigits formats v with exampleDigits significant digits and no trailing zeros.
func formatSignificantDigits(v float64) string {
	if v == 0 {
		return "0"
	}
	scale := math.Pow(10, exampleDigits-1-math.Floor(math.Log10(math.Abs(v))))
	return strconv.FormatFloat(math.Round(v*scale)/scale, 'f', -1, 64)
}
