// Package usagereport sums daily usage records and formats them as CSV, for the CLI and the HTTP API.
package usagereport

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const milliMSInHour = 1000 * 60 * 60 * 1000 // one device-hour, in milli-device milliseconds

// FormatDay formats a number of days since 1970-01-01 UTC as a date.
func FormatDay(day int64) string {
	return time.Unix(0, 0).UTC().AddDate(0, 0, int(day)).Format(time.DateOnly)
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// Layout selects the groups and the prices of a usage report.
type Layout struct {
	By     []string // names of the columns that identify a row
	Prices Prices
}

// ParseLayout parses column names and prices of the form [MODEL=]PRICE.
func ParseLayout(by, prices []string) (l Layout, err error) {
	for _, name := range by {
		if !slices.Contains([]string{"day", "queue", "user", "model"}, name) {
			return l, invalidf("unknown column %s", fault.Quoted(name)).Hint("use day, queue, user or model, separated by commas").At("--by", 0)
		}
		if !slices.Contains(l.By, name) {
			l.By = append(l.By, name)
		}
	}
	if len(l.By) == 0 {
		l.By = []string{"queue", "user"}
	}
	l.Prices, err = parseGPUPrices(prices)
	return l, err
}

// IsByModel reports whether the rows are split by GPU model. Such a report has only GPU columns.
func (l Layout) IsByModel() bool { return slices.Contains(l.By, "model") }

// Group has the value of each column in Layout.By.
type Group [4]string

func (l Layout) groupOf(d *pb.UsageDay, model string) (g Group) {
	for i, name := range l.By {
		switch name {
		case "day":
			g[i] = FormatDay(d.Day)
		case "queue":
			g[i] = cmp.Or(d.Queue, state.DefaultQueue)
		case "user":
			g[i] = d.User
		case "model":
			g[i] = model
		}
	}
	return g
}

// Row is one row of a usage report.
type Row struct {
	Group                                    Group
	GPUHours, MeasuredHours, UsedHours       float64
	Cost, UsedCost                           float64
	CPUHours                                 float64
	Jobs, Waits, WaitMS                      int64
	Requests, PromptTokens, CompletionTokens int64
}

func (s *Row) addGPUs(m *pb.GpuModelUsage, prices Prices) {
	allocated, used := float64(m.AllocatedMilliMs)/milliMSInHour, float64(m.UsedMilliMs)/milliMSInHour
	price, _ := prices.lookup(m.Model)
	s.GPUHours += allocated
	s.MeasuredHours += float64(m.MeasuredMilliMs) / milliMSInHour
	s.UsedHours += used
	s.Cost += allocated * price
	s.UsedCost += used * price
}

func (s *Row) addOtherUsage(d *pb.UsageDay) {
	s.CPUHours += float64(d.CpuMilliMs) / milliMSInHour
	s.Jobs += d.Jobs
	s.Waits += d.Waits
	s.WaitMS += d.WaitMs
	s.Requests += d.Requests
	s.PromptTokens += d.PromptTokens
	s.CompletionTokens += d.CompletionTokens
}

// Sum returns the sum of each group and the total. The rows are sorted by day if the layout has
// that column, and then by descending usage.
func Sum(days []*pb.UsageDay, l Layout) (rows []*Row, total *Row) {
	total = &Row{}
	byGroup := map[Group]*Row{}
	row := func(g Group) *Row {
		if byGroup[g] == nil {
			byGroup[g] = &Row{Group: g}
			rows = append(rows, byGroup[g])
		}
		return byGroup[g]
	}
	for _, d := range days {
		for _, m := range d.GpuModels {
			row(l.groupOf(d, m.Model)).addGPUs(m, l.Prices)
			total.addGPUs(m, l.Prices)
		}
		if !l.IsByModel() {
			row(l.groupOf(d, "")).addOtherUsage(d)
			total.addOtherUsage(d)
		}
	}
	dayColumn := slices.Index(l.By, "day")
	slices.SortFunc(rows, func(x, y *Row) int {
		if dayColumn >= 0 && x.Group[dayColumn] != y.Group[dayColumn] {
			return cmp.Compare(x.Group[dayColumn], y.Group[dayColumn])
		}
		return cmp.Or(cmp.Compare(y.GPUHours, x.GPUHours), cmp.Compare(y.CPUHours, x.CPUHours), cmp.Compare(y.Requests, x.Requests), slices.Compare(x.Group[:], y.Group[:]))
	})
	return rows, total
}
