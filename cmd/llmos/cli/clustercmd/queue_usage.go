package clustercmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/usagereport"
)

const millisPerDay = 24 * 60 * 60 * 1000

// usagePeriodFlags holds the flags that select the days of a usage report.
type usagePeriodFlags struct {
	days            int64
	from, to, month string
}

func queueUsageCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var period usagePeriodFlags
	var by, prices []string
	f := clibase.OutputFormat{HasCSV: true}
	cmd := &cobra.Command{
		Use: "usage", Short: "Show allocated and used GPU hours by queue and user", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Show resource usage by queue and user: allocated and used GPU hours, CPU core hours, the number of
finished jobs and the mean wait. For services, the table also shows the number of requests, prompt
tokens and completion tokens.

GPU HOURS is the allocated time. MEASURED is the part of that time for which the GPU utilization is
known. USED is the measured time multiplied by the utilization. The utilization of the remaining
time is unknown.

The allocated time of running jobs is counted up to the current time, and their measured time is
updated every 5 minutes. Dates are in UTC. JSON output contains the daily records.`,
		Example: "  llmos queue usage\n  llmos queue usage --days 7\n  llmos queue usage --from 2026-03-01 --to 2026-03-15 --by queue,model\n" +
			"  llmos queue usage --month 2026-03 --price H100-80GB=2.50 -o csv",
		RunE: func(cmd *cobra.Command, _ []string) error {
			req, err := period.buildRequest(a.Now())
			if err != nil {
				return err
			}
			if f.JSON && len(by)+len(prices) > 0 {
				return clibase.InvalidInputf("--by and --price cannot be used with -o json, which prints the daily records").
					Hint("use -o csv")
			}
			layout, err := usagereport.ParseLayout(by, prices)
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListUsage(ctx, req)
				if err != nil {
					return err
				}
				if err := layout.Prices.CheckComplete(resp.Days); err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					clibase.ReplaceUserIDs(ctx, s, resp.Days, func(d *pb.UsageDay) *string { return &d.User })
					if f.CSV {
						a.PrintData("%s", usagereport.CSV(resp.Days, layout))
					} else {
						ShowQueueUsage(a, resp.Days, layout)
					}
					for _, model := range layout.Prices.UnusedModels(resp.Days) {
						a.Eprintf("note: the price for %s was not used, because the report has no GPU of that model\n", fault.Quoted(model))
					}
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	flags := cmd.Flags()
	flags.Int64Var(&period.days, "days", 0, "include only the last `N` days, including today (default: all retained data, up to 400 days)")
	flags.StringVar(&period.from, "from", "", "include only the days from this `DATE`, such as 2026-03-01")
	flags.StringVar(&period.to, "to", "", "include only the days up to and including this `DATE`")
	flags.StringVar(&period.month, "month", "", "include only this calendar `MONTH`, such as 2026-03")
	flags.StringSliceVar(&by, "by", nil, "group the rows by these `COLUMNS`: day, queue, user or model (default: queue,user)")
	flags.StringArrayVar(&prices, "price", nil, "add costs, with the price of one GPU hour given as `MODEL=PRICE`; repeat for each model, or omit MODEL= to price all other models")
	return cmd
}

// buildRequest validates the flags and returns the request for the selected days.
func (p usagePeriodFlags) buildRequest(now time.Time) (*pb.ListUsageRequest, error) {
	hasRange := p.from != "" || p.to != ""
	switch {
	case p.days < 0:
		return nil, clibase.InvalidInputf("invalid --days %d: must not be negative", p.days)
	case p.days > 0 && (hasRange || p.month != ""), hasRange && p.month != "":
		return nil, clibase.InvalidInputf("the flags select more than one period").Hint("use either --days, or --month, or --from and --to")
	case p.days > 0:
		return &pb.ListUsageRequest{FromDay: max(dayNumber(now)-p.days+1, 0)}, nil
	case p.month != "":
		first, err := time.Parse("2006-01", p.month)
		if err != nil || dayNumber(first) < 0 {
			return nil, clibase.InvalidInputf("invalid month %s", fault.Quoted(p.month)).
				Hint("use the form YYYY-MM, such as 2026-03").At("--month", 0)
		}
		return &pb.ListUsageRequest{FromDay: dayNumber(first), ToDay: dayNumber(first.AddDate(0, 1, -1))}, nil
	}
	from, err := parseUsageDate("--from", p.from)
	if err != nil {
		return nil, err
	}
	to, err := parseUsageDate("--to", p.to)
	if err != nil {
		return nil, err
	}
	if to > 0 && from > to {
		return nil, clibase.InvalidInputf("--from %s is after --to %s", p.from, p.to).Hint("swap the dates")
	}
	return &pb.ListUsageRequest{FromDay: from, ToDay: to}, nil
}

// parseUsageDate returns the day number of a date, or 0 for an empty text. It rejects day 0, which
// means no limit in a request.
func parseUsageDate(flag, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	date, err := time.Parse(time.DateOnly, text)
	if err != nil || dayNumber(date) <= 0 {
		return 0, clibase.InvalidInputf("invalid date %s", fault.Quoted(text)).Hint("use a date after 1970-01-01 in the form YYYY-MM-DD, such as 2026-03-01").At(flag, 0)
	}
	return dayNumber(date), nil
}

// dayNumber returns the number of days since 1970-01-01 UTC.
func dayNumber(t time.Time) int64 { return t.UnixMilli() / millisPerDay }
