// Package cron parses cron schedules and computes when a cron job is due. Schedules follow the
// wall clock of their time zone, including daylight saving and other offset changes.
//
// The package reads no clock and starts no jobs.
package cron

import (
	"time"

	"github.com/robfig/cron/v3"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Schedule determines when the runs of a cron job are due.
type Schedule struct {
	interval time.Duration // period of an "@every" schedule; 0 for a wall-clock schedule
	fields   cron.SpecSchedule
	zone     *time.Location
	// hourly is true if the schedule matches every hour of the day. When a daylight saving change
	// repeats a wall-clock time, an hourly schedule is due both times. Any other schedule names a
	// time of day and is due only once.
	hourly bool
}

// LocationLoader loads a time zone by name, like time.LoadLocation. With a nil LocationLoader,
// every zone is treated as UTC.
type LocationLoader func(name string) (*time.Location, error)

// ParseSchedule parses a job's cron schedule. A returned error is a *fault.Error for the field
// "schedule" or "time_zone".
func ParseSchedule(c *pb.CronSpec, loadLocation LocationLoader) (*Schedule, error) {
	s, parseErr := parseExpression(c.GetSchedule())
	if parseErr != nil {
		return nil, parseErr.At("schedule", 0)
	}
	s.zone = time.UTC
	if name := c.GetTimeZone(); name != "" && loadLocation != nil {
		zone, err := loadLocation(name)
		// Reject "Local", because the meaning would depend on which server evaluates the schedule.
		if err != nil || name == "Local" || len(name) > limits.ScheduleBytes {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown time zone %s", fault.Quoted(name)).
				Hint("use an IANA name such as Europe/Berlin, or omit the time zone to use UTC").At("time_zone", 0)
		}
		s.zone = zone
	}
	return s, nil
}

// NextDue returns the first due time after the job was last fired or submitted, in Unix
// milliseconds. The time may be in the past. ok is false if the job is never due again.
func (s *Schedule) NextDue(job *pb.Job) (ms int64, ok bool) {
	return s.nextAfterMS(max(job.GetFiredMs(), job.GetSubmittedMs()))
}

// NextStart returns the start time of the job's next run for display to users, or 0 if there is no
// next run. A run that is already due is skipped, because that run is being started.
func (s *Schedule) NextStart(job *pb.Job, nowMS int64) int64 {
	due, ok := s.NextDue(job)
	if ok && due <= nowMS {
		due, ok = s.nextAfterMS(s.LatestDue(due, nowMS))
	}
	if !ok {
		return 0
	}
	return due
}

func (s *Schedule) nextAfterMS(ms int64) (int64, bool) {
	at := s.Next(time.UnixMilli(ms))
	return at.UnixMilli(), !at.IsZero()
}

// maxMissedRuns limits how many due times LatestDue iterates over.
const maxMissedRuns = 10_000

// LatestDue returns the last due time at or before nowMS, given an earlier due time first. If the
// cluster was down and missed several due times, only the latest starts a run.
func (s *Schedule) LatestDue(first, nowMS int64) int64 {
	if every := s.interval.Milliseconds(); every > 0 {
		return first + max(0, nowMS-first)/every*every
	}
	newest := first
	// Search backward from now with a doubling distance, to skip most of the missed times.
	for back := time.Minute.Milliseconds(); nowMS-back > first; back *= 2 {
		if at, ok := s.nextAfterMS(nowMS - back); ok && at <= nowMS {
			newest = at
			break
		}
	}
	for range maxMissedRuns {
		later, ok := s.nextAfterMS(newest)
		if !ok || later > nowMS {
			break
		}
		newest = later
	}
	return newest
}
