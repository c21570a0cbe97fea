package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
)

const (
	millisPerDay  = 24 * 60 * 60 * 1000
	milliMSInHour = 1000 * 60 * 60 * 1000 // one device-hour, in milli-device milliseconds
)

func (a *app) queueUsageCommand() *cobra.Command {
	var c connectionFlags
	var f outputFormat
	var days int64
	cmd := &cobra.Command{
		Use: "usage", Short: "Show GPU hours and token usage by queue and user", Args: requireArgCount(0, 0, "no arguments"),
		Long: `Show resource usage by queue and user: GPU hours, CPU core hours and the number of finished jobs.
For services, the table also shows the number of requests, prompt tokens and completion tokens.

The usage of running jobs is counted up to the current time.`,
		Example: "  llmos queue usage\n  llmos queue usage --days 7\n  llmos queue usage -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if days < 0 {
				return invalidInputf("invalid --days %d: must not be negative", days)
			}
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				req := &pb.ListUsageRequest{}
				if days > 0 {
					req.FromDay = max(a.now().UnixMilli()/millisPerDay-days+1, 0)
				}
				resp, err := s.ListUsage(ctx, req)
				if err != nil {
					return err
				}
				return a.printResult(&f, resp, func() {
					replaceUserIDs(ctx, s, resp.Days, func(d *pb.UsageDay) *string { return &d.User })
					a.showQueueUsage(resp.Days)
				})
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	cmd.Flags().Int64Var(&days, "days", 0, "include only the last `N` days, including today (default: all retained data, up to 400 days)")
	return cmd
}

func (a *app) showQueueUsage(days []*pb.UsageDay) {
	if len(days) == 0 {
		a.eprintf("no usage has been recorded yet\n")
		return
	}
	a.printTable(queueUsageTable(days))
	first, last := days[0].Day, days[len(days)-1].Day
	day := func(d int64) string { return time.UnixMilli(d * millisPerDay).UTC().Format(time.DateOnly) }
	a.eprintf("usage from %s to %s (UTC)\n", day(first), day(last))
}

// queueUsageTable sums the daily usage by queue and user, and sorts the rows by descending usage.
func queueUsageTable(days []*pb.UsageDay) *table {
	type who struct{ queue, user string }
	place := map[who]int{}
	var sums []*pb.UsageDay
	all := &pb.UsageDay{}
	for _, d := range days {
		key := who{d.GetQueue(), d.GetUser()}
		i, known := place[key]
		if !known {
			i = len(sums)
			place[key] = i
			sums = append(sums, &pb.UsageDay{Queue: d.GetQueue(), User: d.GetUser()})
		}
		for _, sum := range []*pb.UsageDay{sums[i], all} {
			sum.GpuMilliMs, sum.CpuMilliMs, sum.Jobs = sum.GpuMilliMs+d.GetGpuMilliMs(), sum.CpuMilliMs+d.GetCpuMilliMs(), sum.Jobs+d.GetJobs()
			sum.Requests, sum.PromptTokens, sum.CompletionTokens = sum.Requests+d.GetRequests(), sum.PromptTokens+d.GetPromptTokens(), sum.CompletionTokens+d.GetCompletionTokens()
		}
	}
	slices.SortStableFunc(sums, func(x, y *pb.UsageDay) int {
		return cmp.Or(cmp.Compare(y.GpuMilliMs, x.GpuMilliMs), cmp.Compare(y.CpuMilliMs, x.CpuMilliMs), cmp.Compare(y.Requests, x.Requests), strings.Compare(x.Queue, y.Queue), strings.Compare(x.User, y.User))
	})
	t := &table{header: []string{"QUEUE", "USER", "GPU HOURS", "CPU HOURS", "JOBS"}, rightAligned: map[int]bool{2: true, 3: true, 4: true, 5: true, 6: true, 7: true}}
	if all.Requests > 0 {
		t.header = append(t.header, "REQUESTS", "PROMPT TOKENS", "ANSWER TOKENS")
	}
	row := func(queue, user string, d *pb.UsageDay) {
		cells := []tableCell{plainCell(queue), plainCell(user), plainCell(formatHours(float64(d.GpuMilliMs) / milliMSInHour)), plainCell(formatHours(float64(d.CpuMilliMs) / milliMSInHour)), plainCell(fmt.Sprint(d.Jobs))}
		if all.Requests > 0 {
			cells = append(cells, plainCell(formatCount(d.Requests)), plainCell(formatCount(d.PromptTokens)), plainCell(formatCount(d.CompletionTokens)))
		}
		t.addRow(cells...)
	}
	for _, d := range sums {
		row(cmp.Or(d.Queue, defaultQueueName), cmp.Or(d.User, "-"), d)
	}
	if len(sums) > 1 {
		row("all", "", all)
	}
	return t
}
