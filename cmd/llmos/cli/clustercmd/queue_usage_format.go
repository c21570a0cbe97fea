package clustercmd

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/usagereport"
)

// ShowQueueUsage prints the table of llmos queue usage.
func ShowQueueUsage(a *clibase.App, days []*pb.UsageDay, l usagereport.Layout) {
	if len(days) == 0 {
		a.Eprintf("no usage has been recorded in this period\n")
		return
	}
	a.PrintTable(queueUsageTable(days, l))
	a.Eprintf("usage from %s to %s (UTC)\n", usagereport.FormatDay(days[0].Day), usagereport.FormatDay(days[len(days)-1].Day))
}

// usageColumn is a column of values in the usage table.
type usageColumn struct {
	header string
	format func(*usagereport.Row) string
}

// usageTableColumns returns the columns that follow the group columns.
func usageTableColumns(l usagereport.Layout, total *usagereport.Row) []usageColumn {
	measured := func(format func(*usagereport.Row) string) func(*usagereport.Row) string {
		return func(s *usagereport.Row) string {
			switch {
			case s.MeasuredHours > 0:
				return format(s)
			case s.GPUHours > 0:
				return "unknown"
			}
			return "-"
		}
	}
	columns := []usageColumn{
		{"GPU HOURS", func(s *usagereport.Row) string { return formatHours(s.GPUHours) }},
		{"MEASURED", func(s *usagereport.Row) string { return formatHours(s.MeasuredHours) }},
		{"USED", measured(func(s *usagereport.Row) string {
			if s.UsedHours == 0 {
				return "0"
			}
			return formatHours(s.UsedHours)
		})},
		{"UTILIZATION", measured(func(s *usagereport.Row) string { return formatPercent(s.UsedHours / s.MeasuredHours) })},
	}
	if len(l.Prices) > 0 {
		columns = append(columns,
			usageColumn{"COST", func(s *usagereport.Row) string { return fmt.Sprintf("%.2f", s.Cost) }},
			usageColumn{"USED COST", measured(func(s *usagereport.Row) string { return fmt.Sprintf("%.2f", s.UsedCost) })})
	}
	if !l.IsByModel() {
		columns = append(columns,
			usageColumn{"CPU HOURS", func(s *usagereport.Row) string { return formatHours(s.CPUHours) }},
			usageColumn{"JOBS", func(s *usagereport.Row) string { return fmt.Sprint(s.Jobs) }},
			usageColumn{"MEAN WAIT", formatMeanWait})
	}
	if total.Requests > 0 {
		columns = append(columns,
			usageColumn{"REQUESTS", func(s *usagereport.Row) string { return clibase.FormatCount(s.Requests) }},
			usageColumn{"PROMPT TOKENS", func(s *usagereport.Row) string { return clibase.FormatCount(s.PromptTokens) }},
			usageColumn{"ANSWER TOKENS", func(s *usagereport.Row) string { return clibase.FormatCount(s.CompletionTokens) }})
	}
	return columns
}

func formatMeanWait(s *usagereport.Row) string {
	if s.Waits == 0 {
		return "-"
	}
	return (time.Duration(s.WaitMS/s.Waits) * time.Millisecond).Round(time.Second).String()
}

// queueUsageTable returns one row for each group, and a total if there are several groups.
func queueUsageTable(days []*pb.UsageDay, l usagereport.Layout) *clibase.Table {
	rows, total := usagereport.Sum(days, l)
	columns := usageTableColumns(l, total)
	t := &clibase.Table{RightAligned: map[int]bool{}}
	for _, name := range l.By {
		t.Header = append(t.Header, strings.ToUpper(name))
	}
	for _, c := range columns {
		t.RightAligned[len(t.Header)] = true
		t.Header = append(t.Header, c.header)
	}
	addRow := func(s *usagereport.Row, empty string) {
		var cells []clibase.TableCell
		for i := range l.By {
			cells = append(cells, clibase.PlainCell(cmp.Or(s.Group[i], empty)))
		}
		for _, c := range columns {
			cells = append(cells, clibase.PlainCell(c.format(s)))
		}
		t.AddRow(cells...)
	}
	for _, s := range rows {
		addRow(s, "-")
	}
	if len(rows) > 1 {
		total.Group[0] = "all"
		addRow(total, "")
	}
	return t
}
