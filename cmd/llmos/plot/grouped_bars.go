package plot

import (
	"math"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

const maxBarGroups = 60 // groups per chart

// WriteGroupedBarChart writes a bar chart to file, which must end in .svg or .png. It draws one
// group per label, with one bar per series and the value above each bar. series[i].Y[g] is the
// height of series i in group g, and NaN leaves a gap. Negative values are rejected, because bars
// start at zero.
func WriteGroupedBarChart(title, yLabel string, labels []string, series []Series, file string) error {
	if len(labels) == 0 || len(labels) > maxBarGroups {
		return invalidf("%s: a bar chart must have 1 to %d groups, not %d", title, maxBarGroups, len(labels))
	}
	top, legend := 0.0, make([]legendEntry, len(series))
	for i, s := range series {
		if len(s.Y) != len(labels) {
			return invalidf("%s: the series %q has %d values for %d groups", title, s.Name, len(s.Y), len(labels))
		}
		for _, v := range s.Y {
			if v < 0 || math.IsInf(v, 0) {
				return invalidf("%s: the series %q has the invalid value %g", title, s.Name, v).Hint("bar values must be finite and not negative")
			}
			if isFinite(v) {
				top = math.Max(top, v)
			}
		}
		legend[i] = legendEntry{name: s.Name, fill: palette[i%len(palette)]}
	}
	if err := validateCounts(title, len(series), len(series)*len(labels)); err != nil {
		return err
	}
	x := axis{min: 0, max: float64(len(labels))}
	return renderToFile(file, pageWidth, pageHeight, func(c draw.Canvas) {
		f := drawFrame(c, title, legend, x, newLinearAxis(0, top, yLabel, targetTickCount))
		below := newTextStyle(fontSize, labelColor, -0.5, -1)
		slot := (f.max.X - f.min.X) / vg.Length(len(labels))
		for g, label := range labels {
			f.FillText(below, vg.Point{X: f.toCanvasX(float64(g) + 0.5), Y: f.min.Y - 5}, truncateToWidth(below.Width, label, slot-4))
			f.drawBarGroup(g, series)
		}
	})
}

func (pa *plotArea) drawBarGroup(g int, series []Series) {
	const share = 0.8 // fraction of the slot's width that a group fills
	width := share / float64(len(series))
	above := newTextStyle(smallFontSize, labelColor, -0.5, 0)
	for i, s := range series {
		if math.IsNaN(s.Y[g]) {
			continue
		}
		from := float64(g) + (1-share)/2 + float64(i)*width
		x0, x1, y := pa.toCanvasX(from), pa.toCanvasX(from+width*0.92), pa.toCanvasY(s.Y[g])
		pa.FillPolygon(palette[i%len(palette)], rectangle(x0, pa.min.Y, x1, y))
		value := formatThreeDigits(s.Y[g])
		if above.Width(value) <= (x1-x0)*1.25 {
			pa.FillText(above, vg.Point{X: (x0 + x1) / 2, Y: y + 2}, value)
		}
	}
}

// formatThreeDigits formats v with three significant digits.
func formatThreeDigits(v float64) string {
	if v == 0 {
		return "0"
	}
	digits := math.Floor(math.Log10(v))
	return formatTick(v, math.Pow(10, math.Max(digits-2, -6)))
}
