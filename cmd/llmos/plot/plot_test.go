package plot_test

import (
	"bytes"
	"fmt"
	"image/png"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/cmd/llmos/plot"
)

// chartOutputDir returns the directory for the charts that the tests draw. Set PLOT_OUT to keep the
// charts for inspection.
func chartOutputDir(t *testing.T) string {
	if dir := os.Getenv("PLOT_OUT"); dir != "" {
		return dir
	}
	return t.TempDir()
}

// waveSeries returns a deterministic series of n points over the given number of hours.
func waveSeries(name string, n int, hours, level, swing float64) plot.Series {
	s := plot.Series{Name: name}
	for i := range n {
		x := hours * float64(i) / float64(n)
		s.X = append(s.X, x)
		s.Y = append(s.Y, level+swing*math.Sin(x/3)+swing/2*math.Sin(float64(i*i%97)))
	}
	return s
}

func skewedSeries(name string, n int, middle, sigma float64) plot.Series {
	s := plot.Series{Name: name}
	for i := range n {
		u := (float64(i) + 0.5) / float64(n)
		s.Y = append(s.Y, middle*math.Exp(sigma*math.Log(u/(1-u))))
	}
	return s
}

func newGanttRows(rows, perRow int) ([]string, []plot.GanttBar) {
	names := make([]string, rows)
	var bars []plot.GanttBar
	for r := range rows {
		names[r] = fmt.Sprintf("node-%03d", r)
		at := 0.0
		for k := range perRow {
			length := 1 + float64((r*7+k*13)%11)*20/float64(perRow)
			group := fmt.Sprintf("team-%c", 'a'+(r*3+k*k)%9)
			bars = append(bars, plot.GanttBar{Row: r, From: at, To: at + length, Group: group, Label: fmt.Sprintf("train-%d", k)})
			at += length + float64((r+k)%3)*0.3
		}
	}
	return names, bars
}

// chartWriters returns functions that draw each kind of chart, in a simple and a crowded variant.
func chartWriters() map[string]func(file string) error {
	band := plot.Band{Name: "compute: 10.0 + 1.00 t cores", Observed: 60, Beyond: 100}
	dots := plot.Series{Name: "samples"}
	for x := 0.0; x <= 100; x++ {
		w := 2 + max(0, x-60)/8
		band.X, band.Mean = append(band.X, x), append(band.Mean, 10+x)
		band.Lo, band.Hi = append(band.Lo, 10+x-w), append(band.Hi, 10+x+w)
		if x <= 60 {
			dots.X, dots.Y = append(dots.X, x), append(dots.Y, 10+x+1.5*math.Sin(x*x))
		}
	}
	return map[string]func(string) error{
		"steps": func(f string) error {
			return plot.WriteStepChart("GPU utilisation by policy", "GPUs allocated (%)",
				[]plot.Series{waveSeries("fifo", 80, 48, 62, 9), waveSeries("fifo + easy backfill", 80, 48, 74, 8), waveSeries("llmos", 80, 48, 88, 5)}, f)
		},
		"steps-dense": func(f string) error {
			return plot.WriteStepChart("Queued jobs", "jobs", []plot.Series{waveSeries("fifo", 9000, 1800, 14_000, 3000), waveSeries("llmos", 9000, 1800, 6000, 2500)}, f)
		},
		"steps-short": func(f string) error {
			return plot.WriteStepChart("Queued jobs", "jobs", []plot.Series{waveSeries("llmos", 30, 1.2, 3, 2)}, f)
		},
		"distribution": func(f string) error {
			return plot.WriteCDFChart("Job completion time", "hours", []plot.Series{skewedSeries("fifo", 9000, 4, 0.9), skewedSeries("tiresias", 9000, 1.4, 0.8), skewedSeries("llmos", 9000, 0.7, 0.7)}, f)
		},
		"distribution-few": func(f string) error {
			return plot.WriteCDFChart("Job completion time", "hours", []plot.Series{skewedSeries("llmos", 12, 3, 0.2)}, f)
		},
		"gantt": func(f string) error {
			rows, bars := newGanttRows(12, 9)
			return plot.WriteGanttChart("Cluster: llmos", rows, bars, f)
		},
		"gantt-dense": func(f string) error {
			rows, bars := newGanttRows(70, 60)
			return plot.WriteGanttChart("Cluster: llmos", rows, bars, f)
		},
		"bands": func(f string) error {
			return plot.WriteBandChart("Forecast of train-1", "training time T", "cores", []plot.Band{band}, []plot.Series{dots}, f)
		},
	}
}

func TestEveryChartKindRendersToSVGAndPNG(t *testing.T) {
	dir := chartOutputDir(t)
	for name, draw := range chartWriters() {
		t.Run(name, func(t *testing.T) {
			svg, raster := filepath.Join(dir, name+".svg"), filepath.Join(dir, name+".png")
			if err := draw(svg); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(name, "-") || os.Getenv("PLOT_OUT") != "" { // PNG rendering is slow under -race, so skip it for the variants.
				if err := draw(raster); err != nil {
					t.Fatal(err)
				}
				checkImageNotBlank(t, raster)
			}
			text, err := os.ReadFile(svg)
			if err != nil {
				t.Fatal(err)
			}
			if bytes.Contains(text, []byte("NaN")) || bytes.Contains(text, []byte("Inf")) {
				t.Errorf("%s contains NaN or Inf, want finite coordinates", svg)
			}
			if len(text) > 4<<20 {
				t.Errorf("%s has %d bytes, want at most 4 MiB", svg, len(text))
			}
		})
	}
}

// checkImageNotBlank checks that the image has the expected size and is not mostly blank.
func checkImageNotBlank(t *testing.T, file string) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	img, err := png.Decode(f)
	if err != nil {
		t.Fatal(err)
	}
	b, inked := img.Bounds(), 0
	for y := b.Min.Y; y < b.Max.Y; y += 8 {
		for x := b.Min.X; x < b.Max.X; x += 8 {
			if r, g, bl, _ := img.At(x, y).RGBA(); r+g+bl < 3*0xe000 {
				inked++
			}
		}
	}
	if share := float64(64*inked) / float64(b.Dx()*b.Dy()); b.Dx() != 1440 || share < 0.005 {
		t.Errorf("%s has bounds %v and %.2f%% non-blank pixels, want width 1440 and at least 0.5%%", file, b, 100*share)
	}
}

func TestChartRenderingIsDeterministic(t *testing.T) {
	dir := t.TempDir()
	for name, draw := range chartWriters() {
		a, b := filepath.Join(dir, "a.svg"), filepath.Join(dir, "b.svg")
		if err := draw(a); err != nil {
			t.Fatal(err)
		}
		if err := draw(b); err != nil {
			t.Fatal(err)
		}
		x, _ := os.ReadFile(a)
		y, _ := os.ReadFile(b)
		if !bytes.Equal(x, y) {
			t.Errorf("%s: rendering the same input twice produced different files, want identical files", name)
		}
	}
}

func TestInvalidChartInputIsRejectedWithoutOutput(t *testing.T) {
	dir := t.TempDir()
	one := []plot.Series{{Name: "a", X: []float64{0, 1}, Y: []float64{1, 2}}}
	file := filepath.Join(dir, "x.svg")
	for _, c := range []struct {
		name, want string
		err        error
	}{
		{"kind of file", `format ".pdf"`, plot.WriteStepChart("t", "y", one, filepath.Join(dir, "x.pdf"))},
		{"no folder", "cannot write the chart", plot.WriteStepChart("t", "y", one, filepath.Join(dir, "none", "x.svg"))},
		{"nothing", "the chart has no data", plot.WriteStepChart("t", "y", nil, file)},
		{"unequal", "2 X values but 1 Y value", plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 1}, Y: []float64{1}}}, file)},
		{"back in time", "is not sorted by time", plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{1, 0}, Y: []float64{1, 2}}}, file)},
		{"no number", "finite", plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{1}, Y: []float64{math.NaN()}}}, file)},
		{"log of zero", "greater than 0", plot.WriteCDFChart("t", "x", []plot.Series{{Y: []float64{0, -1}}}, file)},
		{"row", "row 3, but the chart has 1 row", plot.WriteGanttChart("t", []string{"n"}, []plot.GanttBar{{Row: 3, To: 1}}, file)},
		{"backward bar", "range of 2 to 1", plot.WriteGanttChart("t", []string{"n"}, []plot.GanttBar{{From: 2, To: 1}}, file)},
		{"no rows", "not 0", plot.WriteGanttChart("t", nil, []plot.GanttBar{{To: 1}}, file)},
		{"band", "unequal length", plot.WriteBandChart("t", "x", "y", []plot.Band{{X: []float64{1}}}, nil, file)},
	} {
		if c.err == nil || !strings.Contains(c.err.Error(), c.want) {
			t.Errorf("%s: writing the chart returned %v, want an error that contains %q", c.name, c.err, c.want)
		}
		if _, err := os.Stat(file); err == nil {
			t.Fatalf("%s: the rejected chart left an output file, want none", c.name)
		}
	}
}

// TestChartsRenderEdgeCaseInput checks that unusual but valid input, such as a single point or
// extreme values, renders without an error.
func TestChartsRenderEdgeCaseInput(t *testing.T) {
	file := filepath.Join(t.TempDir(), "x.svg")
	for name, err := range map[string]error{
		"one point":     plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{5}, Y: []float64{0}}}, file),
		"constant":      plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 9}, Y: []float64{7, 7}}}, file),
		"negative":      plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 9}, Y: []float64{-7, -1}}}, file),
		"tiny":          plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 1e-6}, Y: []float64{1e-9, 2e-9}}}, file),
		"huge":          plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 1e6}, Y: []float64{1e15, 2e15}}}, file),
		"gaps":          plot.WriteStepChart("t", "y", []plot.Series{{X: []float64{0, 1, 2}, Y: []float64{1, math.NaN(), 3}}}, file),
		"one value":     plot.WriteCDFChart("t", "x", []plot.Series{{Y: []float64{3}}}, file),
		"empty beside":  plot.WriteCDFChart("t", "x", []plot.Series{{Y: []float64{3, 4}}, {}}, file),
		"many decades":  plot.WriteCDFChart("t", "x", []plot.Series{{Y: []float64{1e-30, 1, 1e9}}}, file),
		"instant bar":   plot.WriteGanttChart("t", []string{"n"}, []plot.GanttBar{{From: 1, To: 1, Group: "g"}}, file),
		"long title":    plot.WriteStepChart(strings.Repeat("long ", 60), "y", []plot.Series{{Name: strings.Repeat("name ", 60), X: []float64{0, 1}, Y: []float64{1, 2}}}, file),
		"points alone":  plot.WriteBandChart("t", "x", "y", nil, []plot.Series{{X: []float64{1}, Y: []float64{1}}}, file),
		"<markup> text": plot.WriteStepChart("a < b & c", "y", []plot.Series{{Name: "<script>", X: []float64{0, 1}, Y: []float64{1, 2}}}, file),
	} {
		if err != nil {
			t.Errorf("%s: writing the chart failed: %v", name, err)
		}
		if raw, _ := os.ReadFile(file); bytes.Contains(raw, []byte("<script>")) {
			t.Errorf("%s: the SVG contains <script> unescaped, want escaped text", name)
		}
	}
}
