package plot

import (
	"image/color"
	"math"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// legendEntry is one item in a chart's legend.
type legendEntry struct {
	name  string
	line  draw.LineStyle // if Width is 0, the swatch is a rectangle filled with fill
	fill  color.Color
	isDot bool // draw the swatch as a dot
}

// plotArea is the part of a chart in which data is drawn.
type plotArea struct {
	draw.Canvas
	x, y     axis
	min, max vg.Point
}

func (pa *plotArea) toCanvas(x, y float64) vg.Point {
	return vg.Point{X: pa.toCanvasX(x), Y: pa.toCanvasY(y)}
}
func (pa *plotArea) toCanvasX(x float64) vg.Length {
	return pa.min.X + vg.Length(pa.x.normalize(x))*(pa.max.X-pa.min.X)
}
func (pa *plotArea) toCanvasY(y float64) vg.Length {
	return pa.min.Y + vg.Length(pa.y.normalize(y))*(pa.max.Y-pa.min.Y)
}

// drawFrame draws the background, title, legend, grid and axes, and returns the area for the data.
func drawFrame(c draw.Canvas, title string, legend []legendEntry, x, y axis) *plotArea {
	style := newTextStyle(fontSize, labelColor, -1, -0.35)
	left := vg.Length(0)
	for _, t := range y.ticks {
		left = max(left, style.Width(t.label))
	}
	return drawFrameWithMargin(c, title, legend, x, y, left)
}

// drawFrameWithMargin is like drawFrame with an explicit width, left, for the y axis labels.
func drawFrameWithMargin(c draw.Canvas, title string, legend []legendEntry, x, y axis, left vg.Length) *plotArea {
	c.FillPolygon(backgroundColor, []vg.Point{c.Min, {X: c.Max.X, Y: c.Min.Y}, c.Max, {X: c.Min.X, Y: c.Max.Y}})
	top := c.Max.Y - margin
	style := withBold(newTextStyle(titleFontSize, textColor, 0, -1))
	c.FillText(style, vg.Point{X: c.Min.X + margin, Y: top}, truncateToWidth(style.Width, title, c.Max.X-c.Min.X-2*margin))
	top -= titleFontSize * 1.25
	if len(legend) > 0 {
		top = drawLegend(c, legend, top-4)
	}
	top -= fontSize
	label := newTextStyle(fontSize, labelColor, 0, -1)
	if y.label != "" { // horizontal above the axis, which is easier to read than rotated text
		c.FillText(label, vg.Point{X: c.Min.X + margin, Y: top}, y.label)
		top -= fontSize * 2.3
	}
	f := &plotArea{Canvas: c, x: x, y: y, max: vg.Point{X: c.Max.X - margin - 10, Y: top}}
	f.min = vg.Point{X: c.Min.X + margin + left + 6, Y: c.Min.Y + margin + fontSize*1.3}
	if x.label != "" {
		f.min.Y += fontSize * 1.6
		c.FillText(newTextStyle(fontSize, labelColor, -0.5, 0), vg.Point{X: (f.min.X + f.max.X) / 2, Y: c.Min.Y + margin*0.8}, x.label)
	}
	f.drawGrid()
	return f
}

// drawGrid draws the grid lines and tick labels of both axes.
func (pa *plotArea) drawGrid() {
	line := draw.LineStyle{Color: gridColor, Width: gridWidth}
	faint := draw.LineStyle{Color: withAlpha(gridColor, 0x80), Width: gridWidth}
	below := newTextStyle(fontSize, labelColor, -0.5, -1)
	for _, t := range pa.x.ticks {
		x, style := pa.toCanvasX(t.at), line
		if t.minor {
			style = faint
		}
		pa.StrokeLine2(style, x, pa.min.Y, x, pa.max.Y)
		pa.FillText(below, vg.Point{X: x, Y: pa.min.Y - 5}, t.label)
	}
	beside := newTextStyle(fontSize, labelColor, -1, -0.35)
	for _, t := range pa.y.ticks {
		y := pa.toCanvasY(t.at)
		pa.StrokeLine2(line, pa.min.X, y, pa.max.X, y)
		pa.FillText(beside, vg.Point{X: pa.min.X - 6, Y: y}, t.label)
	}
	pa.StrokeLine2(draw.LineStyle{Color: axisColor, Width: 0.8}, pa.min.X, pa.min.Y, pa.max.X, pa.min.Y)
}

// drawLegend draws the legend in rows, starting at top. It returns the y coordinate of the bottom
// of the last row.
func drawLegend(c draw.Canvas, legend []legendEntry, top vg.Length) vg.Length {
	const gap = 16
	style := newTextStyle(fontSize, textColor, 0, -0.35)
	x, y := c.Min.X+margin, top-fontSize
	for _, m := range legend {
		if m.name == "" {
			continue
		}
		name := truncateToWidth(style.Width, m.name, (c.Max.X-c.Min.X)/2)
		width := swatchWidth + 5 + style.Width(name)
		if x+width > c.Max.X-margin && x > c.Min.X+margin {
			x, y = c.Min.X+margin, y-fontSize*1.5
		}
		drawLegendSwatch(c, m, x, y)
		c.FillText(style, vg.Point{X: x + swatchWidth + 5, Y: y}, name)
		x += width + gap
	}
	return y - fontSize*0.6
}

func drawLegendSwatch(c draw.Canvas, m legendEntry, x, y vg.Length) {
	switch {
	case m.isDot:
		c.DrawGlyph(draw.GlyphStyle{Color: m.fill, Radius: 2.4, Shape: draw.CircleGlyph{}}, vg.Point{X: x + swatchWidth/2, Y: y})
	case m.line.Width > 0:
		if m.fill != nil {
			c.FillPolygon(m.fill, rectangle(x, y-4, x+swatchWidth, y+4))
		}
		style := m.line
		style.Width = lineWidth * 1.4
		c.StrokeLine2(style, x, y, x+swatchWidth, y)
	default:
		c.FillPolygon(m.fill, rectangle(x+4, y-4.5, x+swatchWidth, y+4.5))
	}
}

func rectangle(x0, y0, x1, y1 vg.Length) []vg.Point {
	return []vg.Point{{X: x0, Y: y0}, {X: x1, Y: y0}, {X: x1, Y: y1}, {X: x0, Y: y1}}
}

// truncateToWidth shortens s to fit maxWidth. A shortened string ends with an ellipsis.
func truncateToWidth(width func(string) vg.Length, s string, maxWidth vg.Length) string {
	if width(s) <= maxWidth {
		return s
	}
	runes := []rune(s)
	lo, hi := 0, len(runes)
	for lo < hi {
		mid := (lo + hi + 1) / 2
		if width(string(runes[:mid])+"\u2026") <= maxWidth {
			lo = mid
		} else {
			hi = mid - 1
		}
	}
	if lo == 0 {
		return ""
	}
	return string(runes[:lo]) + "\u2026"
}

// resolvableColumns returns the number of distinguishable positions across the plot area, one per
// two PNG pixels.
func (pa *plotArea) resolvableColumns() int {
	return int(math.Ceil(float64(pa.max.X-pa.min.X) * pngDPI / 72 / 2))
}
