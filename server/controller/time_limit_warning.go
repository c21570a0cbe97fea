package controller

import (
	pb "llmos/proto/llmos/v1"
)

// A job's warning is a signal before its time limit. Once the warning is due, the assignments of the
// tasks carry it. The agents record its delivery, so a new leader causes no second signal.

// warningTimeMS returns the Unix time at which an attempt's warning is due, or 0 if there is none.
func (c *Controller) warningTimeMS(j *pb.Job, attempt *pb.Attempt) int64 {
	spec, since := j.GetSpec(), attempt.GetRunningMs()
	if spec.GetWarning() == nil || spec.TimeLimitMs == 0 || since == 0 || attempt.State != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return 0
	}
	return since + spec.TimeLimitMs - spec.Warning.BeforeMs
}

// checkWarning makes the job's warning part of the assignments if the warning is due.
func (t *timerScan) checkWarning(e *jobEntry) {
	atMS := t.c.warningTimeMS(e.job, e.attempt)
	if atMS == 0 || !t.isDue(atMS+t.c.cfg.ClockJumpSince(e.attempt.RunningMs)) || e.warnedAtMS == atMS {
		return
	}
	e.warnedAtMS = atMS
	for task := range t.c.st.JobTasks(e.job.Id, e.job.Epoch) {
		if s := t.c.sessions[task.NodeId]; s != nil {
			t.c.markSessionDirty(s)
		}
	}
}

// dueWarningMS returns the time of the warning that is due for a task, or 0.
func (c *Controller) dueWarningMS(t *pb.Task) int64 {
	if e := c.view.jobs[t.JobId]; e != nil && e.warnedAtMS != 0 && t.Epoch == e.job.Epoch && e.warnedAtMS == c.warningTimeMS(e.job, e.attempt) {
		return e.warnedAtMS
	}
	return 0
}
