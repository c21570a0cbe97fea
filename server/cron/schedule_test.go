package cron

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func mustParseSchedule(t *testing.T, schedule, zone string) *Schedule {
	t.Helper()
	s, err := ParseSchedule(&pb.CronSpec{Schedule: schedule, TimeZone: zone}, time.LoadLocation)
	if err != nil {
		t.Fatalf("ParseSchedule(%q) in zone %q failed: %v", schedule, zone, err)
	}
	return s
}

func mustParseTime(t *testing.T, text string) time.Time {
	t.Helper()
	v, err := time.Parse(time.RFC3339, text)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestScheduleHandlesDaylightSavingTransitions(t *testing.T) {
	for _, c := range []struct {
		zone, schedule, from string
		want                 []string
	}{
		// New York's clocks go from 2:00 to 3:00 on March 8, and from 2:00 back to 1:00 on November
		// 1.
		{"America/New_York", "30 1 * * *", "2026-10-31T12:00:00-04:00", []string{"2026-11-01T01:30:00-04:00", "2026-11-02T01:30:00-05:00"}},
		{"America/New_York", "30 2 * * *", "2026-03-07T12:00:00-05:00", []string{"2026-03-08T03:30:00-04:00", "2026-03-09T02:30:00-04:00"}},
		{"America/New_York", "15,45 * * * *", "2026-11-01T01:30:00-04:00", []string{"2026-11-01T01:45:00-04:00", "2026-11-01T01:15:00-05:00", "2026-11-01T01:45:00-05:00"}},
		{"America/New_York", "30 * * * *", "2026-03-08T01:00:00-05:00", []string{"2026-03-08T01:30:00-05:00", "2026-03-08T03:30:00-04:00"}},
		{"America/New_York", "0 9 * * 1-5", "2026-03-06T10:00:00-05:00", []string{"2026-03-09T09:00:00-04:00"}},
		{"America/New_York", "0 */6 * * *", "2026-11-01T00:00:00-04:00", []string{"2026-11-01T06:00:00-05:00", "2026-11-01T12:00:00-05:00"}},
		// Cairo's clocks go from midnight to 1:00 in April, and from midnight back to 23:00 in
		// October.
		{"Africa/Cairo", "@daily", "2026-04-23T12:00:00+02:00", []string{"2026-04-24T01:00:00+03:00", "2026-04-25T00:00:00+03:00"}},
		{"Africa/Cairo", "30 23 * * *", "2026-10-29T12:00:00+03:00", []string{"2026-10-29T23:30:00+03:00", "2026-10-30T23:30:00+02:00"}},
		// Lord Howe's clocks advance 30 minutes at 2:00. Pyongyang's went from 23:30 to midnight,
		// where a delayed run would fall on the next day.
		{"Australia/Lord_Howe", "15 2 * * *", "2026-10-03T12:00:00+10:30", []string{"2026-10-04T02:45:00+11:00", "2026-10-05T02:15:00+11:00"}},
		{"Asia/Pyongyang", "45 23 * * *", "2018-05-04T12:00:00+08:30", []string{"2018-05-04T23:15:00+08:30", "2018-05-05T23:45:00+09:00"}},
		// Samoa skipped December 30, 2011. A daily job skips that day, and a job for the 30th runs
		// a day late.
		{"Pacific/Apia", "0 9 * * *", "2011-12-29T08:00:00-10:00", []string{"2011-12-29T09:00:00-10:00", "2011-12-31T09:00:00+14:00", "2012-01-01T09:00:00+14:00"}},
		{"Pacific/Apia", "0 9 30 * *", "2011-12-29T08:00:00-10:00", []string{"2011-12-31T09:00:00+14:00", "2012-01-30T09:00:00+14:00"}},
		{"", "@every 10m", "2026-11-01T00:03:00Z", []string{"2026-11-01T00:13:00Z", "2026-11-01T00:23:00Z"}},
	} {
		s := mustParseSchedule(t, c.schedule, c.zone)
		from := mustParseTime(t, c.from)
		for _, want := range c.want {
			next := s.Next(from)
			if !next.Equal(mustParseTime(t, want)) {
				t.Errorf("schedule %q: Next(%s) = %s, want %s", c.schedule, from.In(s.zone).Format(time.RFC3339), next.In(s.zone).Format(time.RFC3339), want)
			}
			from = next
		}
	}
}

// TestScheduleParsesNonPortableCronSyntax pins the meaning of fields that cron implementations
// interpret differently.
func TestScheduleParsesNonPortableCronSyntax(t *testing.T) {
	const sunday, monday, friday, saturday = "2026-11-29", "2026-11-30", "2026-11-27", "2026-11-28"
	for _, c := range []struct {
		schedule string
		want     []string // expected run dates, starting on Friday, November 27, 2026
	}{
		{"0 0 * * 7", []string{sunday, "2026-12-06"}}, {"0 0 * * 0", []string{sunday, "2026-12-06"}}, {"0 0 * * SUN", []string{sunday, "2026-12-06"}},
		{"0 0 * * mon-fri", []string{friday, monday}}, {"0 0 * * sat-sun", []string{saturday, sunday, "2026-12-05"}},
		{"0 0 * * 5-7", []string{friday, saturday, sunday, "2026-12-04"}}, {"0 0 * * 5-7/2,mon", []string{friday, sunday, monday, "2026-12-04"}},
		{"0 0 * * 1-7", []string{friday, saturday, sunday, monday}}, {"@weekly", []string{sunday, "2026-12-06"}}, {"@monthly", []string{"2026-12-01", "2027-01-01"}},
	} {
		s, from := mustParseSchedule(t, c.schedule, ""), mustParseTime(t, "2026-11-26T12:00:00Z")
		for _, want := range c.want {
			from = s.Next(from)
			if got := from.Format(time.DateOnly); got != want {
				t.Errorf("schedule %q: Next() = %s, want %s", c.schedule, got, want)
			}
		}
	}
}

// TestLatestMissedRunMatchesBruteForce compares the computed time of the latest missed run with the
// result of iterating over all run times.
func TestLatestMissedRunMatchesBruteForce(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	now := time.Date(2026, 11, 3, 10, 7, 30, 0, time.UTC).UnixMilli()
	for _, text := range []string{"* * * * *", "30 1 * * *", "0 0 1 * *", "0 9 * * 1-5", "*/7 3 * * *", "@every 7m"} {
		s := mustParseSchedule(t, text, "America/New_York")
		for _, days := range []int64{0, 1, 3, 40} {
			job := &pb.Job{SubmittedMs: now - days*24*time.Hour.Milliseconds() - time.Hour.Milliseconds()}
			first, ok := s.NextDue(job)
			if !ok {
				t.Fatalf("schedule %q: NextDue() found no run, want one", text)
			}
			if first > now {
				if next := s.NextStart(job, now); next != first {
					t.Errorf("schedule %q: NextStart() = %s, want the due time %s", text, time.UnixMilli(next), time.UnixMilli(first))
				}
				continue
			}
			want := first
			next, ok := s.nextAfterMS(want)
			for ; ok && next <= now; next, ok = s.nextAfterMS(want) {
				want = next
			}
			if got := s.LatestDue(first, now); got != want {
				t.Errorf("schedule %q, submitted %d days ago: LatestDue() = %s, want %s", text, days, time.UnixMilli(got), time.UnixMilli(want))
			}
			if told := s.NextStart(job, now); told != next {
				t.Errorf("schedule %q, submitted %d days ago: NextStart() = %s, want %s", text, days, time.UnixMilli(told), time.UnixMilli(next))
			}
		}
	}
}
