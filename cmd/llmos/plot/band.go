package plot

import (
	"slices"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

const (
	maxDotsPerSeries = 4000 // a larger series is subsampled
	dotAlpha         = 0x58 // translucent, so that lines stand out
)

// WriteBandChart writes a band chart to file, which must end in .svg or .png. Each band is drawn as
// a mean line inside a shaded interval, on top of the points, which are drawn as dots. bands[i] and
// points[i] have the same color.
func WriteBandChart(title, xLabel, yLabel string, bands []Band, points []Series, file string) error {
	if err := validateSeries(title, points); err != nil && len(points) > 0 {
		return err
	}
	var xs, ys [][]float64
	var legend []legendEntry
	count := 0
	for i, b := range bands {
		if n := len(b.X); len(b.Mean) != n || len(b.Lo) != n || len(b.Hi) != n {
			return invalidf("%s: the band %q has slices of unequal length", title, b.Name)
		}
		xs, ys = append(xs, b.X), append(ys, b.Mean, b.Lo, b.Hi)
		count += len(b.X)
		legend = append(legend, legendEntry{name: b.Name, line: seriesLineStyle(i, 1+i), fill: withAlpha(palette[i%len(palette)], 0x38)})
	}
	for i, s := range points {
		xs, ys = append(xs, s.X), append(ys, s.Y)
		count += len(s.X)
		legend = append(legend, legendEntry{name: s.Name, fill: withAlpha(palette[i%len(palette)], dotAlpha), isDot: true})
	}
	if err := validateCounts(title, len(bands)+len(points), count); err != nil {
		return err
	}
	x0, x1, okX := finiteRange(xs...)
	y0, y1, okY := finiteRange(ys...)
	if !okX || !okY {
		return invalidf("%s: the chart has no finite values", title)
	}
	x := newLinearAxis(x0, x1, xLabel, targetTimeTickCount)
	x.clipToData(x0, x1)
	return renderToFile(file, pageWidth, pageHeight, func(c draw.Canvas) {
		f := drawFrame(c, title, legend, x, newLinearAxis(y0, y1, yLabel, targetTickCount))
		for i, s := range points {
			f.drawDots(s, i)
		}
		for i, b := range bands {
			f.drawBand(b, i)
		}
	})
}

// clipToData ends the axis at the data range instead of at round numbers.
func (a *axis) clipToData(lo, hi float64) {
	if hi <= lo {
		return
	}
	if a.min < lo && a.min != 0 {
		a.min = lo
	}
	a.max = hi
	a.ticks = slices.DeleteFunc(a.ticks, func(t tick) bool { return t.at < a.min || t.at > a.max*(1+1e-9) })
}

func (pa *plotArea) drawBand(b Band, i int) {
	var upper, lower, line []vg.Point
	for k := range b.X {
		if !isFinite(b.X[k]) || !isFinite(b.Mean[k]) || !isFinite(b.Lo[k]) || !isFinite(b.Hi[k]) {
			continue
		}
		upper = append(upper, pa.toCanvas(b.X[k], b.Hi[k]))
		lower = append(lower, pa.toCanvas(b.X[k], b.Lo[k]))
		line = append(line, pa.toCanvas(b.X[k], b.Mean[k]))
	}
	slices.Reverse(lower)
	if area := append(upper, lower...); len(area) > 2 {
		pa.FillPolygon(withAlpha(palette[i%len(palette)], 0x38), area)
	}
	pa.StrokeLines(seriesLineStyle(i, 1+i), line)
	if b.Beyond > b.Observed {
		x := pa.toCanvasX(b.Observed)
		pa.StrokeLine2(draw.LineStyle{Color: axisColor, Width: 0.8, Dashes: []vg.Length{3, 3}}, x, pa.min.Y, x, pa.max.Y)
	}
}

func (pa *plotArea) drawDots(s Series, i int) {
	style := draw.GlyphStyle{Color: withAlpha(palette[i%len(palette)], dotAlpha), Radius: 1.6, Shape: draw.CircleGlyph{}}
	for k := 0; k < len(s.X); k += len(s.X)/maxDotsPerSeries + 1 {
		if isFinite(s.X[k]) && isFinite(s.Y[k]) {
			pa.DrawGlyph(style, pa.toCanvas(s.X[k], s.Y[k]))
		}
	}
}
