package controller

import (
	pb "llmos/proto/llmos/v1"
	"llmos/server/cron"
)

// nextCronRun caches the next due time of a cron job. The time is computed once per version of the
// job record, because parsing schedules and loading time zones is slow.
type nextCronRun struct {
	job      *pb.Job
	schedule *cron.Schedule // nil if the schedule is invalid, which job file validation prevents
	atMS     int64
	ok       bool
}

func (t *timerScan) fireCronIfDue(e *jobEntry) {
	j := e.job
	if e.nextRun.job != j {
		e.nextRun = nextCronRun{job: j}
		if s, err := cron.ParseSchedule(j.GetSpec().GetCron(), t.c.cfg.LoadLocation); err == nil {
			e.nextRun.schedule = s
			e.nextRun.atMS, e.nextRun.ok = s.NextDue(j)
		}
	}
	if !e.nextRun.ok || !t.isDue(e.nextRun.atMS) {
		return
	}
	newest := e.nextRun.schedule.LatestDue(e.nextRun.atMS, t.nowMS)
	t.commands = append(t.commands, &pb.Command{Op: &pb.Command_FireCron{FireCron: &pb.FireCron{JobId: j.Id, DueMs: newest}}})
	if next := e.nextRun.schedule.NextStart(j, t.nowMS); next > 0 {
		t.isDue(next)
	}
}
