package plot

import (
	"cmp"
	"image/color"
	"slices"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"llmos/proto/util/humanize"
)

// Dimensions of a Gantt chart's rows, in points.
const (
	maxRowHeight     = vg.Length(16)
	minRowHeight     = vg.Length(3)
	maxGanttHeight   = vg.Length(1200) // rows shrink to fit this height
	otherGroupsLabel = "other"
)

// WriteGanttChart writes a Gantt chart to file, which must end in .svg or .png. The first row is at
// the top, and bars are colored by group. The groups with the most total time each get a color, and
// the rest are gray.
func WriteGanttChart(title string, rows []string, bars []GanttBar, file string) error {
	if err := validateGanttBars(title, rows, bars); err != nil {
		return err
	}
	x0, x1 := bars[0].From, bars[0].To
	for _, b := range bars {
		x0, x1 = min(x0, b.From), max(x1, b.To)
	}
	x, scale := newTimeAxis(x0, x1)
	colors, legend := assignGroupColors(bars)
	row := min(maxRowHeight, max(minRowHeight, maxGanttHeight/vg.Length(len(rows))))
	height := min(max(vg.Length(len(rows))*row, 120), maxGanttHeight) + 110
	y := axis{min: float64(len(rows)), max: 0}
	every := max(1, int((fontSize*1.15)/(min(maxGanttHeight, vg.Length(len(rows))*row)/vg.Length(len(rows)))+0.999))
	style := newTextStyle(smallFontSize, labelColor, -1, -0.35)
	names := make([]string, len(rows))
	for i := 0; i < len(rows); i += every {
		names[i] = truncateToWidth(style.Width, rows[i], pageWidth/5)
	}
	y.ticks = []tick{{at: 0, label: widestLabel(names, style.Width)}} // reserves the margin; drawGanttFrame draws the row names
	return renderToFile(file, pageWidth, height, func(c draw.Canvas) {
		f := drawGanttFrame(c, title, legend, x, y, names, style)
		f.drawGanttBars(bars, colors, scale)
	})
}

func validateGanttBars(title string, rows []string, bars []GanttBar) error {
	if len(rows) == 0 || len(rows) > maxGanttRows {
		return invalidf("%s: a Gantt chart must have 1 to %d rows, not %d", title, maxGanttRows, len(rows)).Hint("draw fewer nodes")
	}
	for i, b := range bars {
		switch {
		case b.Row < 0 || b.Row >= len(rows):
			return invalidf("%s: bar %d is in row %d, but the chart has %s", title, i, b.Row, humanize.Plural(len(rows), "row"))
		case !isFinite(b.From) || !isFinite(b.To) || b.To < b.From:
			return invalidf("%s: bar %d has an invalid time range of %g to %g hours", title, i, b.From, b.To)
		}
	}
	return validateCounts(title, 1, len(bars))
}

func widestLabel(names []string, width func(string) vg.Length) string {
	best := ""
	for _, n := range names {
		if width(n) > width(best) {
			best = n
		}
	}
	return best
}

// assignGroupColors assigns palette colors to groups in order of total time, largest first, and
// then by name. It also returns the legend.
func assignGroupColors(bars []GanttBar) (map[string]color.NRGBA, []legendEntry) {
	held := map[string]float64{}
	var groups []string
	for _, b := range bars {
		if _, known := held[b.Group]; !known {
			groups = append(groups, b.Group)
		}
		held[b.Group] += b.To - b.From
	}
	slices.SortFunc(groups, func(a, b string) int {
		return cmp.Or(cmp.Compare(held[b], held[a]), cmp.Compare(a, b))
	})
	colors := map[string]color.NRGBA{}
	var legend []legendEntry
	for i, g := range groups {
		if i >= len(palette) {
			colors[g] = otherGroupsColor
			continue
		}
		colors[g] = palette[i]
		legend = append(legend, legendEntry{name: g, fill: palette[i]})
	}
	if len(groups) > len(palette) {
		legend = append(legend, legendEntry{name: otherGroupsLabel, fill: otherGroupsColor})
	}
	return colors, legend
}

// drawGanttFrame is like drawFrame but labels the y axis with row names instead of ticks.
func drawGanttFrame(c draw.Canvas, title string, legend []legendEntry, x, y axis, names []string, style draw.TextStyle) *plotArea {
	widestName := y.ticks[0].label
	y.ticks = []tick{{at: y.min, label: ""}, {at: y.max, label: ""}}
	f := drawFrameWithMargin(c, title, legend, x, y, style.Width(widestName))
	for i, name := range names {
		if name != "" {
			f.FillText(style, vg.Point{X: f.min.X - 6, Y: f.toCanvasY(float64(i) + 0.5)}, name)
		}
	}
	return f
}

// drawGanttBars draws the bars and their labels. Each group is filled as a single path, because a
// trace has tens of thousands of bars.
func (pa *plotArea) drawGanttBars(bars []GanttBar, colors map[string]color.NRGBA, scale float64) {
	sorted := slices.Clone(bars)
	slices.SortStableFunc(sorted, func(a, b GanttBar) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Row, b.Row), cmp.Compare(a.From, b.From))
	})
	for i := 0; i < len(sorted); {
		group := sorted[i].Group
		var path vg.Path
		for i < len(sorted) && sorted[i].Group == group {
			i = pa.addMergedBar(&path, sorted, i, scale)
		}
		pa.SetColor(colors[group])
		pa.Fill(path)
	}
	style := newTextStyle(smallFontSize, backgroundColor, -0.5, -0.35)
	for _, b := range bars {
		x0, x1 := pa.toCanvasX(b.From*scale), pa.toCanvasX(b.To*scale)
		if b.Label == "" || pa.toCanvasY(float64(b.Row))-pa.toCanvasY(float64(b.Row+1)) < smallFontSize || style.Width(b.Label) > x1-x0-4 {
			continue
		}
		style.Color = contrastingTextColor(colors[b.Group])
		pa.FillText(style, vg.Point{X: (x0 + x1) / 2, Y: pa.toCanvasY(float64(b.Row) + 0.5)}, b.Label)
	}
}

// addMergedBar adds sorted[i] to path, merged with the following bars of the same row and group
// that are too close to distinguish. It returns the index of the next bar.
func (pa *plotArea) addMergedBar(path *vg.Path, sorted []GanttBar, i int, scale float64) int {
	const apart = vg.Length(72.0 / pngDPI / 2)
	b := sorted[i]
	x0, x1 := pa.toCanvasX(b.From*scale), pa.toCanvasX(b.To*scale)
	next := i + 1
	for next < len(sorted) && sorted[next].Group == b.Group && sorted[next].Row == b.Row &&
		(x1-x0 < 4*apart || sorted[next].Label == "") && pa.toCanvasX(sorted[next].From*scale)-x1 < apart {
		x1 = max(x1, pa.toCanvasX(sorted[next].To*scale))
		next++
	}
	x1 = max(x1, x0+apart)
	high := pa.toCanvasY(float64(b.Row))
	low := pa.toCanvasY(float64(b.Row + 1))
	gap := (high - low) * 0.1
	if x1-x0 > 3*apart {
		x1 -= apart // leave a thin gap between adjacent bars
	}
	for k, p := range rectangle(x0, low+gap, x1, high-gap) {
		if k == 0 {
			path.Move(p)
		} else {
			path.Line(p)
		}
	}
	path.Close()
	return next
}

// contrastingTextColor returns textColor or backgroundColor, whichever is more legible on c. It
// uses ITU-R BT.601 luminance.
func contrastingTextColor(c color.NRGBA) color.Color {
	if 0.299*float64(c.R)+0.587*float64(c.G)+0.114*float64(c.B) > 140 {
		return textColor
	}
	return backgroundColor
}
