package usagereport

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"slices"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// CSV returns one row for each group. The columns depend only on the layout, and an
// unknown value is an empty cell.
func CSV(days []*pb.UsageDay, l Layout) []byte {
	header := slices.Concat(l.By, []string{"gpu_hours", "measured_gpu_hours", "used_gpu_hours", "gpu_utilization"})
	if len(l.Prices) > 0 {
		header = append(header, "cost", "used_cost")
	}
	if !l.IsByModel() {
		header = append(header, "cpu_hours", "jobs", "started_jobs", "wait_seconds", "requests", "prompt_tokens", "completion_tokens")
	}
	records := [][]string{header}
	rows, _ := Sum(days, l)
	for _, s := range rows {
		records = append(records, usageCSVRow(s, l))
	}
	var text bytes.Buffer
	_ = csv.NewWriter(&text).WriteAll(records) // writing to a buffer cannot fail
	return text.Bytes()
}

func usageCSVRow(s *Row, l Layout) (cells []string) {
	decimal := func(v float64) string { return strconv.FormatFloat(v, 'f', 6, 64) }
	measured := func(v float64) string {
		if s.MeasuredHours == 0 {
			return ""
		}
		return decimal(v)
	}
	for i := range l.By {
		cells = append(cells, EscapeFormula(s.Group[i]))
	}
	cells = append(cells, decimal(s.GPUHours), decimal(s.MeasuredHours), measured(s.UsedHours), measured(s.UsedHours/s.MeasuredHours))
	if len(l.Prices) > 0 {
		cells = append(cells, decimal(s.Cost), measured(s.UsedCost))
	}
	if !l.IsByModel() {
		cells = append(cells, decimal(s.CPUHours), fmt.Sprint(s.Jobs), fmt.Sprint(s.Waits), fmt.Sprintf("%.3f", float64(s.WaitMS)/1000),
			fmt.Sprint(s.Requests), fmt.Sprint(s.PromptTokens), fmt.Sprint(s.CompletionTokens))
	}
	return cells
}

// EscapeFormula puts an apostrophe before text that a spreadsheet would evaluate, as OWASP's page
// "CSV Injection" recommends. A signed number stays unchanged.
func EscapeFormula(cell string) string {
	text := strings.TrimSpace(cell)
	if _, err := strconv.ParseFloat(cell, 64); err == nil || text == "" || !strings.Contains("=+-@", text[:1]) {
		return cell
	}
	return "'" + cell
}
