package plot

import (
	"context"
	"fmt"
	"path/filepath"

	"llmos/server/simulate"
)

// WriteSimulationCharts writes charts that compare several policies on one trace: utilization and pending
// jobs over time, the distribution of completion times, and one Gantt chart per policy. Each chart
// is written as SVG and PNG into dir, which must exist. It returns the paths of the files.
func WriteSimulationCharts(ctx context.Context, dir string, results []*simulate.Result) ([]string, error) {
	var used, waiting, jct []Series
	for _, r := range results {
		u, q := Series{Name: r.Policy}, Series{Name: r.Policy}
		for _, p := range r.Load {
			u.X, q.X = append(u.X, p.At.Hours()), append(q.X, p.At.Hours())
			u.Y, q.Y = append(u.Y, 100*p.Busy/float64(max(1, r.Devices))), append(q.Y, float64(p.Pending))
		}
		hours := make([]float64, len(r.Outcomes))
		for i, e := range r.Outcomes {
			hours[i] = (e.Finish - e.Submit).Hours()
		}
		used, waiting = append(used, u), append(waiting, q)
		jct = append(jct, Series{Name: r.Policy, Y: hours})
	}
	var files []string
	draw := func(name string, paint func(file string) error) error {
		for _, kind := range []string{".svg", ".png"} {
			if err := ctx.Err(); err != nil {
				return err
			}
			file := filepath.Join(dir, name+kind)
			if err := paint(file); err != nil {
				return fmt.Errorf("cannot draw chart %s: %w", name, err)
			}
			files = append(files, file)
		}
		return nil
	}
	if err := draw("utilisation", func(f string) error { return WriteStepChart("Devices in use", "% of devices", used, f) }); err != nil {
		return files, err
	}
	if err := draw("waiting", func(f string) error { return WriteStepChart("Pending jobs", "jobs", waiting, f) }); err != nil {
		return files, err
	}
	if err := draw("completion", func(f string) error {
		return WriteCDFChart("Job completion times", "hours from submission to completion", jct, f)
	}); err != nil {
		return files, err
	}
	for _, r := range results {
		if len(r.Bars) == 0 || len(r.Rows) == 0 {
			continue // no job used a device
		}
		rows, bars := ganttData(r)
		if err := draw("gantt-"+r.Policy, func(f string) error {
			return WriteGanttChart("Cluster allocation with policy "+r.Policy, rows, bars, f)
		}); err != nil {
			return files, err
		}
	}
	return files, nil
}

// Limits on a Gantt chart. More detail would not be legible on a page.
const (
	maxSimulationRows = 1200 // above this, a row is a node; nodes above the limit are omitted
	maxGanttBars      = 40_000
)

// ganttData returns the rows and bars to draw, reduced to fit the limits.
func ganttData(r *simulate.Result) ([]string, []GanttBar) {
	rows, rowOf := r.Rows, make([]int, len(r.Rows))
	for i := range rowOf {
		rowOf[i] = i
	}
	if len(rows) > maxSimulationRows {
		rows = nil
		for i, name := range r.Rows {
			if i == 0 || name != r.Rows[i-1] {
				rows = append(rows, name)
			}
			rowOf[i] = len(rows) - 1
		}
		rows = rows[:min(len(rows), maxSimulationRows)]
	}
	bars := make([]GanttBar, 0, len(r.Bars))
	for _, b := range r.Bars {
		if rowOf[b.Row] < len(rows) {
			bars = append(bars, GanttBar{Row: rowOf[b.Row], From: b.From.Hours(), To: b.To.Hours(), Group: b.User, Label: b.Job})
		}
	}
	for len(bars) > maxGanttBars {
		bars = dropShortBars(bars)
	}
	return rows, bars
}

// dropShortBars removes the bars that are shorter than the mean.
func dropShortBars(bars []GanttBar) []GanttBar {
	sum := 0.0
	for _, b := range bars {
		sum += b.To - b.From
	}
	mean := sum / float64(len(bars))
	out := bars[:0]
	for _, b := range bars {
		if b.To-b.From >= mean {
			out = append(out, b)
		}
	}
	if len(out) == len(bars) { // all bars have the same length
		return simulate.KeepEveryOther(out)
	}
	return out
}
