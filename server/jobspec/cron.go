package jobspec

import (
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/cron"
)

// ParseCronSchedule parses the schedule of a cron job. A returned error is a *fault.Error for the
// field "schedule" or "time_zone", with a hint.
func ParseCronSchedule(c *pb.CronSpec) (*cron.Schedule, error) {
	s, err := cron.ParseSchedule(c, time.LoadLocation)
	if err == nil {
		return s, nil
	}
	f := fault.From(err)
	if suggestion := suggestTimeZone(c.GetTimeZone(), cron.TimeZoneNames()); f.Fault.Field == "time_zone" && suggestion != "" {
		f.Hint("did you mean %s? Omit the time zone to use UTC", suggestion)
	}
	return nil, f
}

// cronOverlapByName maps the values of cron.overlap to policies. The policy applies when a run is
// due while an earlier run is unfinished.
var cronOverlapByName = map[string]pb.CronOverlap{"skip": pb.CronOverlap_CRON_OVERLAP_SKIP, "allow": pb.CronOverlap_CRON_OVERLAP_ALLOW,
	"replace": pb.CronOverlap_CRON_OVERLAP_REPLACE}

// ParseCronOverlap parses "skip", "allow" or "replace".
func ParseCronOverlap(text string) (pb.CronOverlap, error) {
	o, known := cronOverlapByName[text]
	if !known {
		return o, invalidf("invalid overlap policy %s: must be skip, allow or replace", quoteInput(text)).Hint("while the previous run is unfinished, skip omits the new run, allow starts the new run, and replace stops the previous run")
	}
	return o, nil
}
