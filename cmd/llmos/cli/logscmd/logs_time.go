package logscmd

import (
	"time"

	"github.com/spf13/pflag"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/server/logview"
)

// logTimestampLayout is RFC 3339 with milliseconds, which is precise enough to order the lines of
// several tasks.
const logTimestampLayout = "2006-01-02T15:04:05.000Z07:00"

// logTimeFlags holds the --since and --timestamps flags of `llmos logs`.
type logTimeFlags struct {
	since      string
	timestamps bool
}

// AddFlags registers --since and --timestamps.
func (f *logTimeFlags) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&f.since, "since", "", "show only lines newer than `TIME`: a duration such as 10m, or a local time such as '2026-12-01 09:30'")
	flags.BoolVarP(&f.timestamps, "timestamps", "t", false, "prefix each line with a timestamp from the node's clock")
}

// parseTimeOptions parses the flags. Durations are relative to now, and times are in zone.
func (f *logTimeFlags) parseTimeOptions(now time.Time, zone *time.Location) (t logview.TimeOptions, err error) {
	if f.timestamps {
		t.FormatTimestamp = func(ms int64) string { return time.UnixMilli(ms).In(zone).Format(logTimestampLayout) }
	}
	if f.since == "" {
		return t, nil
	}
	if ago, durationErr := jobspec.ParseDuration(f.since); durationErr == nil {
		t.SinceMS = now.UnixMilli() - ago
	} else if t.SinceMS, err = jobspec.ParseTime(f.since, zone); err != nil {
		return t, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid --since %s: must be a duration or a time", fault.Quoted(f.since)).Hint("use a value such as 10m, 2h or '2026-12-01 09:30'")
	}
	return t, nil
}
