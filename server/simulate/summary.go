package simulate

import (
	"fmt"
	"math"
	"strconv"
)

// MetricRow is one row of the results table.
type MetricRow struct {
	Name string // includes the unit
	Text string
}

// MetricRows formats the result as table rows. The rows and their order are the same for every
// result.
func (r *Result) MetricRows() []MetricRow {
	worst, starved := UserStats{}, 0
	for i, u := range r.Users {
		if i == 0 {
			worst = u
		}
		if u.Starved {
			starved++
		}
	}
	percent := func(part float64) string { return fmt.Sprintf("%.1f", 100*part) }
	return []MetricRow{
		{"job completion, mean s", formatSeconds(r.JCT.Mean)}, {"  median", formatSeconds(r.JCT.P50)}, {"  p99", formatSeconds(r.JCT.P99)},
		{"queue wait, mean s", formatSeconds(r.Queue.Mean)}, {"  median", formatSeconds(r.Queue.P50)}, {"  p99", formatSeconds(r.Queue.P99)},
		{"bounded slowdown, mean", formatRatio(r.Slowdown.Mean)}, {"  median", formatRatio(r.Slowdown.P50)}, {"  p99", formatRatio(r.Slowdown.P99)},
		{"makespan, h", fmt.Sprintf("%.2f", r.Makespan/3600)},
		{"utilisation, %", percent(r.Utilisation)},
		{"goodput, % of allocated", percent(r.Goodput)},
		{"fragmented, % of idle", percent(r.Fragmented)},
		{"unfairly delayed, % of jobs", percent(r.Unfair)},
		{"  worst finish-time fairness", formatRatio(r.WorstFairness)},
		{"  Jain's index", fmt.Sprintf("%.3f", r.Jain)},
		{"preemptions", strconv.Itoa(r.Preemptions)},
		{"lost work, GPU h", fmt.Sprintf("%.2f", (r.LostWork+r.Restarts)/3600)},
		{"starved users", strconv.Itoa(starved)},
		{"most delayed user", displayUserName(worst.Name)}, {"  mean slowdown", formatRatio(worst.Slowdown)}, {"  longest wait, s", formatSeconds(worst.WaitWorst)},
	}
}

func displayUserName(user string) string {
	if user == "" {
		return "(none)"
	}
	return user
}

func formatSeconds(s float64) string {
	if s < 100 && s != math.Trunc(s) {
		return fmt.Sprintf("%.1f", s)
	}
	return fmt.Sprintf("%.0f", s)
}

func formatRatio(x float64) string {
	if x >= 100 {
		return fmt.Sprintf("%.0f", x)
	}
	return fmt.Sprintf("%.3f", x)
}
