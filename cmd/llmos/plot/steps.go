package plot

import (
	"math"
	"slices"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// WriteStepChart writes a step chart to file, which must end in .svg or .png. Each value, such as
// utilization or queue length, holds until the next point. X is in hours. A series with too many
// points to distinguish is drawn as a time-weighted mean per column, inside a shaded range.
func WriteStepChart(title, yLabel string, series []Series, file string) error {
	if err := validateSeries(title, series); err != nil {
		return err
	}
	xs, ys := make([][]float64, len(series)), make([][]float64, len(series))
	legend := make([]legendEntry, len(series))
	for i, s := range series {
		if !slices.IsSorted(s.X) {
			return invalidf("%s: the series %q is not sorted by time", title, s.Name).Hint("sort the points by X")
		}
		xs[i], ys[i] = s.X, s.Y
		legend[i] = legendEntry{name: s.Name, line: seriesLineStyle(i, len(series))}
	}
	x0, x1, okX := finiteRange(xs...)
	y0, y1, okY := finiteRange(ys...)
	if !okX || !okY {
		return invalidf("%s: the chart has no finite values", title)
	}
	x, scale := newTimeAxis(x0, x1)
	return renderToFile(file, pageWidth, pageHeight, func(c draw.Canvas) {
		f := drawFrame(c, title, legend, x, newLinearAxis(y0, y1, yLabel, targetTickCount))
		for i, s := range series {
			f.drawStepSeries(seriesLineStyle(i, len(series)), s, scale, i)
		}
	})
}

// drawStepSeries draws the i-th series, downsampled if necessary.
func (pa *plotArea) drawStepSeries(style draw.LineStyle, s Series, scale float64, i int) {
	columns := pa.resolvableColumns()
	if len(s.X) <= 2*columns {
		pa.StrokeLines(style, pa.stepPoints(s, scale))
		return
	}
	mean, lo, hi := downsampleSteps(s, scale, pa.x.min, pa.x.max, columns)
	var upper, lower []vg.Point
	for k := range mean.X {
		upper = append(upper, pa.toCanvas(mean.X[k], hi[k]))
		lower = append(lower, pa.toCanvas(mean.X[k], lo[k]))
	}
	slices.Reverse(lower)
	pa.FillPolygon(withAlpha(palette[i%len(palette)], 0x38), append(upper, lower...))
	var line []vg.Point
	for k := range mean.X {
		line = append(line, pa.toCanvas(mean.X[k], mean.Y[k]))
	}
	pa.StrokeLines(style, line)
}

// stepPoints returns the vertices of a line that holds each value until the next point.
func (pa *plotArea) stepPoints(s Series, scale float64) []vg.Point {
	var line []vg.Point
	for k := range s.X {
		if !isFinite(s.X[k]) || !isFinite(s.Y[k]) {
			continue
		}
		p := pa.toCanvas(s.X[k]*scale, s.Y[k])
		if n := len(line); n > 0 && line[n-1].Y != p.Y {
			line = append(line, vg.Point{X: p.X, Y: line[n-1].Y})
		}
		line = append(line, p)
	}
	return line
}

// downsampleSteps divides a step series into columns and returns each column's time-weighted mean,
// minimum and maximum. mean.X holds the column centers, in scaled units.
func downsampleSteps(s Series, scale, from, to float64, columns int) (mean Series, lo, hi []float64) {
	width := (to - from) / float64(columns)
	k, last := 0, math.NaN()
	for col := range columns {
		start := from + float64(col)*width
		end := start + width
		sum, held, low, high, at := 0.0, 0.0, last, last, start
		for ; k < len(s.X) && (s.X[k]*scale < end || col == columns-1); k++ {
			v, x := s.Y[k], s.X[k]*scale
			if !isFinite(v) || !isFinite(x) {
				continue
			}
			if isFinite(last) {
				sum, held = sum+last*(x-at), held+x-at
			}
			at, last = x, v
			low, high = minIgnoringNaN(low, v), maxIgnoringNaN(high, v)
		}
		if !isFinite(last) {
			continue
		}
		if k < len(s.X) { // the value continues past this column
			sum, held = sum+last*(end-at), held+end-at
		} else if held == 0 {
			break
		}
		average := last
		if held > 0 {
			average = sum / held
		}
		mean.X, mean.Y = append(mean.X, start+width/2), append(mean.Y, average)
		lo, hi = append(lo, low), append(hi, high)
	}
	return mean, lo, hi
}

// minIgnoringNaN returns the smaller of a and b, or b if a is NaN.
func minIgnoringNaN(a, b float64) float64 {
	if math.IsNaN(a) {
		return b
	}
	return math.Min(a, b)
}

func maxIgnoringNaN(a, b float64) float64 {
	if math.IsNaN(a) {
		return b
	}
	return math.Max(a, b)
}
