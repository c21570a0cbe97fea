package plot

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// tick is a mark on an axis. A minor tick has a grid line but no label.
type tick struct {
	at    float64
	label string
	minor bool
}

// axis maps data values to the range 0 to 1.
type axis struct {
	min, max float64
	log      bool
	label    string
	ticks    []tick
}

func (a axis) normalize(v float64) float64 {
	if a.log {
		v = math.Max(v, a.min)
		return math.Log(v/a.min) / math.Log(a.max/a.min)
	}
	return (v - a.min) / (a.max - a.min)
}

const targetTickCount = 6 // approximate number of ticks per axis

// newLinearAxis returns an axis that covers lo to hi and ends at round values. If lo is positive
// and below half of hi, the axis starts at zero.
func newLinearAxis(lo, hi float64, label string, targetTicks int) axis {
	if lo > 0 && lo < 0.5*hi {
		lo = 0
	}
	if hi <= lo {
		hi = lo + math.Max(math.Abs(lo), 1)
	}
	step := niceTickStep((hi - lo) / float64(targetTicks))
	a := axis{min: math.Floor(lo/step+1e-9) * step, max: math.Ceil(hi/step-1e-9) * step, label: label}
	a.addTicks(step)
	return a
}

// niceTickStep returns the smallest value of at least minStep that is 1, 2, 2.5 or 5 times a power
// of ten.
func niceTickStep(minStep float64) float64 {
	power := math.Pow(10, math.Floor(math.Log10(minStep)))
	for _, m := range []float64{1, 2, 2.5, 5} {
		if m*power >= minStep*(1-1e-9) {
			return m * power
		}
	}
	return 10 * power
}

func (a *axis) addTicks(step float64) {
	first := math.Ceil(a.min/step - 1e-9)
	for i := first; i*step <= a.max+step*1e-9; i++ {
		v := i * step
		if math.Abs(v) < step*1e-9 {
			v = 0
		}
		a.ticks = append(a.ticks, tick{at: v, label: formatTickScaled(v, step, math.Max(math.Abs(a.min), math.Abs(a.max)))})
	}
}

// formatTick formats a tick value with as many decimals as step needs. Large values get the suffix
// k, M or G.
func formatTick(v, step float64) string { return formatTickScaled(v, step, math.Abs(v)) }

// formatTickScaled is like formatTick but picks the suffix from largest, so that all ticks of an
// axis use the same unit.
func formatTickScaled(v, step, largest float64) string {
	unit, suffix := 1.0, ""
	switch big := math.Max(largest, step); {
	case v == 0:
		return "0"
	case big >= 1e9:
		unit, suffix = 1e9, "G"
	case big >= 1e6:
		unit, suffix = 1e6, "M"
	case big >= 1e4:
		unit, suffix = 1e3, "k"
	}
	s := step / unit
	decimals := 0
	for decimals < 9 && math.Abs(s-math.Round(s)) > 1e-6*math.Max(s, 1e-300) {
		s *= 10
		decimals++
	}
	return strings.Replace(strconv.FormatFloat(v/unit, 'f', decimals, 64), "-", "\u2212", 1) + suffix
}

// timeTickSteps are the preferred tick steps for each time unit.
var timeTickSteps = map[string][]float64{
	"minutes": {1, 2, 5, 10, 15, 20, 30},
	"hours":   {0.5, 1, 2, 3, 4, 6, 12, 24, 48},
	"days":    {1, 2, 5, 7, 14, 28, 56, 91, 182, 364},
}

const targetTimeTickCount = 9

// newTimeAxis returns a time axis from lo to hi hours. The unit is minutes, hours or days,
// depending on the range. scale converts hours to that unit.
func newTimeAxis(lo, hi float64) (a axis, scale float64) {
	unit, scale := "hours", 1.0
	switch {
	case hi-lo <= 2:
		unit, scale = "minutes", 60
	case hi-lo > 14*24:
		unit, scale = "days", 1.0/24
	}
	lo, hi = lo*scale, hi*scale
	if lo > 0 && lo < 0.2*hi {
		lo = 0
	}
	if hi <= lo {
		hi = lo + 1
	}
	step := niceTickStep((hi - lo) / targetTimeTickCount)
	for _, s := range timeTickSteps[unit] {
		if (hi-lo)/s <= targetTimeTickCount {
			step = s
			break
		}
	}
	a = axis{min: lo, max: hi, label: fmt.Sprintf("time (%s)", unit)}
	a.addTicks(step)
	return a, scale
}

const maxLogDecades = 12 // smaller values are drawn at the left end of a log axis

// newLogAxis returns a logarithmic axis that covers lo to hi, which must be positive. Each end is
// 1, 2 or 5 times a power of ten.
func newLogAxis(lo, hi float64, label string) axis {
	lo = math.Max(lo, hi/math.Pow(10, maxLogDecades))
	a := axis{min: roundLogBound(lo, false), max: roundLogBound(hi, true), log: true, label: label}
	if a.max <= a.min*1.0001 {
		a.min, a.max = a.min/2, a.max*2
	}
	few := math.Log10(a.max/a.min) < 3
	many := math.Log10(a.max/a.min) > 7
	for d := math.Floor(math.Log10(a.min) + 1e-9); d <= math.Log10(a.max)+1e-9; d++ {
		for m := 1.0; m < 10; m++ {
			v := m * math.Pow(10, d)
			if v < a.min*0.9999 || v > a.max*1.0001 {
				continue
			}
			major := m == 1 && (!many || int(d)%2 == 0) || few && (m == 2 || m == 5)
			if major {
				a.ticks = append(a.ticks, tick{at: v, label: formatTick(v, math.Min(v, math.Pow(10, d)))})
			} else if few || !many {
				a.ticks = append(a.ticks, tick{at: v, minor: true})
			}
		}
	}
	return a
}

// roundLogBound rounds v down, or up, to 1, 2 or 5 times a power of ten.
func roundLogBound(v float64, up bool) float64 {
	power := math.Pow(10, math.Floor(math.Log10(v)+1e-9))
	ends := []float64{1, 2, 5, 10}
	best := power
	for _, m := range ends {
		if up && m*power >= v*0.9999 {
			return m * power
		}
		if m*power <= v*1.0001 {
			best = m * power
		}
	}
	return best
}
