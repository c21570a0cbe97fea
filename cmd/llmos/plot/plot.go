// Package plot writes charts as SVG or PNG files: step charts, cumulative distributions, bands,
// Gantt charts and grouped bars.
//
// The package draws on the canvases of gonum.org/v1/plot/vg and lays out titles, legends, axes and
// grids itself, because gonum's Plot type would link PDF and TeX support and twelve fonts into the
// binary.
package plot

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"strings"

	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgimg"
	"gonum.org/v1/plot/vg/vgsvg"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// Limits on one chart. Larger input is rejected, not truncated.
const (
	maxSeries    = 64 // series or bands
	maxGanttRows = 20_000
	maxPoints    = 5_000_000 // points or bars
)

// Series is a named sequence of points, sorted by X. For WriteStepChart, X is in hours.
// WriteCDFChart uses only Y.
type Series struct {
	Name string
	X    []float64
	Y    []float64
}

// Band is a mean with an interval around it. The four slices must have the same length.
type Band struct {
	Name             string
	X, Mean, Lo, Hi  []float64
	Observed, Beyond float64 // if Beyond > Observed, a line at X = Observed marks the end of observed data
}

// GanttBar is an interval in one row of a Gantt chart. From and To are in hours. Bars of the same
// Group, such as a queue or user, have the same color. Label is drawn inside the bar if it fits.
type GanttBar struct {
	Row      int
	From, To float64
	Group    string
	Label    string
}

// renderToFile calls paint and writes the result in the format given by the file's extension.
// Nothing is written if rendering fails.
func renderToFile(file string, width, height vg.Length, paint func(draw.Canvas)) error {
	var out bytes.Buffer
	switch ext := strings.ToLower(filepath.Ext(file)); ext {
	case ".svg":
		c := vgsvg.New(width, height)
		paint(draw.New(c))
		if _, err := c.WriteTo(&out); err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot draw chart %s: %w", file, err)
		}
	case ".png":
		c := vgimg.NewWith(vgimg.UseWH(width, height), vgimg.UseDPI(pngDPI))
		paint(draw.New(c))
		if _, err := (vgimg.PngCanvas{Canvas: c}).WriteTo(&out); err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot draw chart %s: %w", file, err)
		}
	default:
		return invalidf("%s: unsupported image format %q", file, ext).Hint("use a file name that ends in .svg or .png")
	}
	if err := os.WriteFile(file, out.Bytes(), 0o644); err != nil {
		return invalidf("cannot write the chart: %w", err).Hint("specify an existing, writable directory")
	}
	return nil
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// validateSeries checks that each series has as many X as Y values and that the chart is within the
// limits.
func validateSeries(title string, series []Series) error {
	points := 0
	for _, s := range series {
		if len(s.X) != len(s.Y) {
			return invalidf("%s: the series %q has %s but %s", title, s.Name, humanize.Plural(len(s.X), "X value"), humanize.Plural(len(s.Y), "Y value"))
		}
		points += len(s.Y)
	}
	return validateCounts(title, len(series), points)
}

func validateCounts(title string, series, points int) error {
	switch {
	case points == 0:
		return invalidf("%s: the chart has no data", title).Hint("provide at least one series with one point")
	case series > maxSeries:
		return invalidf("%s: the chart has %d series; the limit is %d", title, series, maxSeries).Hint("draw fewer series")
	case points > maxPoints:
		return invalidf("%s: the chart has %d points; the limit is %d", title, points, maxPoints).Hint("downsample the series")
	}
	return nil
}

func isFinite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }

// finiteRange returns the minimum and maximum of the finite values. ok is false if there are none.
func finiteRange(values ...[]float64) (lo, hi float64, ok bool) {
	lo, hi = math.Inf(1), math.Inf(-1)
	for _, vs := range values {
		for _, v := range vs {
			if isFinite(v) {
				lo, hi = math.Min(lo, v), math.Max(hi, v)
			}
		}
	}
	return lo, hi, lo <= hi
}
