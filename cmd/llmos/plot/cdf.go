package plot

import (
	"math"
	"slices"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// WriteCDFChart writes the cumulative distribution of each series' Y values to file, which must end
// in .svg or .png. The x axis is logarithmic, and values at or below zero are counted at its left
// end. Series.X is ignored.
func WriteCDFChart(title, xLabel string, series []Series, file string) error {
	points, sorted, legend := 0, make([][]float64, len(series)), make([]legendEntry, len(series))
	lo, hi := math.Inf(1), math.Inf(-1)
	for i, s := range series {
		for _, v := range s.Y {
			if isFinite(v) {
				sorted[i] = append(sorted[i], v)
			}
			if isFinite(v) && v > 0 {
				lo, hi = math.Min(lo, v), math.Max(hi, v)
			}
		}
		slices.Sort(sorted[i])
		points += len(sorted[i])
		legend[i] = legendEntry{name: s.Name, line: seriesLineStyle(i, len(series))}
	}
	if err := validateCounts(title, len(series), points); err != nil {
		return err
	}
	if lo > hi {
		return invalidf("%s: a logarithmic axis requires at least one value greater than 0", title)
	}
	x, y := newLogAxis(lo, hi, xLabel), newLinearAxis(0, 100, "cumulative share (%)", 5)
	return renderToFile(file, pageWidth, pageHeight, func(c draw.Canvas) {
		f := drawFrame(c, title, legend, x, y)
		for i := range series {
			f.StrokeLines(seriesLineStyle(i, len(series)), f.cdfPoints(sorted[i]))
		}
	})
}

// cdfPoints returns the vertices of an empirical CDF. Points that are too close to distinguish are
// dropped.
func (pa *plotArea) cdfPoints(sorted []float64) []vg.Point {
	n := len(sorted)
	if n == 0 {
		return nil
	}
	line := []vg.Point{{X: pa.toCanvasX(sorted[0]), Y: pa.min.Y}}
	minStep := (pa.max.X - pa.min.X) / vg.Length(2*pa.resolvableColumns())
	for i, v := range sorted {
		p := pa.toCanvas(v, 100*float64(i+1)/float64(n))
		last := line[len(line)-1]
		if p.X-last.X < minStep && p.Y-last.Y < minStep && i < n-1 {
			continue
		}
		line = append(line, vg.Point{X: p.X, Y: last.Y}, p)
	}
	return append(line, vg.Point{X: pa.max.X, Y: line[len(line)-1].Y})
}
