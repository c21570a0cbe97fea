package state

import (
	pb "llmos/proto/llmos/v1"
)

func checkEpochs(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		next := uint64(1)
		for a := range c.s.Attempts(j.Id) {
			if pruned := a.Epoch > next && next+RetainedAttempts <= j.Epoch; a.Epoch != next && !pruned {
				c.fail("job %s has attempt %d, expected attempt %d", j.Id, a.Epoch, next)
			}
			next = a.Epoch + 1
			if a.State != pb.AttemptState_ATTEMPT_STATE_ENDED && a.Epoch != j.Epoch {
				c.fail("attempt %d of job %s is %s, but the latest attempt is %d", a.Epoch, j.Id, EnumText(a.State), j.Epoch)
			}
		}
		if j.Epoch != next-1 {
			c.fail("job %s is at epoch %d, but its latest attempt is %d", j.Id, j.Epoch, next-1)
		}
	}
	for r := range valuesWithPrefix(c.s.attempts.Root(), nil) {
		if c.s.Job(r.rec.JobId) == nil {
			c.fail("attempt %d refers to job %s, which does not exist", r.rec.Epoch, r.rec.JobId)
		}
	}
}

func checkJobStates(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		newest := c.s.Attempt(j.Id, j.Epoch)
		active := newest != nil && newest.State != pb.AttemptState_ATTEMPT_STATE_ENDED
		runs := j.State == pb.JobState_JOB_STATE_RUNNING || j.State == pb.JobState_JOB_STATE_STOPPING
		if scheduled := j.State == pb.JobState_JOB_STATE_SCHEDULED; scheduled != (j.Spec.GetCron() != nil && !IsJobFinished(j.State)) {
			c.fail("job %s is %s, but exactly the unfinished cron jobs must be scheduled", j.Id, EnumText(j.State))
		}
		if IsParentJob(j) {
			active = j.Spec.GetCron() == nil && !IsJobFinished(j.State)
		}
		if active != runs {
			c.fail("job %s is %s, but its latest attempt is %s", j.Id, EnumText(j.State), EnumText(newest.GetState()))
		}
		stopping := j.State == pb.JobState_JOB_STATE_STOPPING
		if stopping && (!j.StopRequested || !IsParentJob(j) && newest.GetState() != pb.AttemptState_ATTEMPT_STATE_ENDING) {
			c.fail("job %s is stopping, but stop_requested=%t and its attempt is %s", j.Id, j.StopRequested, EnumText(newest.GetState()))
		}
		if j.StopRequested && !stopping && !IsJobFinished(j.State) {
			c.fail("job %s has a stop request but is %s", j.Id, EnumText(j.State))
		}
		if _, known := jobTransitions[j.State]; !known && !IsJobFinished(j.State) || j.State == pb.JobState_JOB_STATE_UNSPECIFIED {
			c.fail("job %s has the invalid state %d", j.Id, j.State)
		}
		if j.RetriesLeft < 0 || j.RetriesLeft > j.Spec.GetRetries() {
			c.fail("job %s has an invalid retry count: %d of %d left", j.Id, j.RetriesLeft, j.Spec.GetRetries())
		}
	}
}

func checkAttempts(c *invariantChecker) {
	for r := range valuesWithPrefix(c.s.attempts.Root(), nil) {
		a := r.rec
		checkAttemptTasks(c, a)
		if (a.State == pb.AttemptState_ATTEMPT_STATE_ENDED) != (a.EndedMs > 0) {
			c.fail("attempt %d of job %s is %s, but its end time is %d", a.Epoch, a.JobId, EnumText(a.State), a.EndedMs)
		}
	}
}

func checkAttemptTasks(c *invariantChecker, a *pb.Attempt) {
	live, tasks := 0, int32(0)
	newest := c.s.Job(a.JobId).GetEpoch() == a.Epoch
	for k := range c.s.JobTasks(a.JobId, a.Epoch) {
		if newest && k.Rank != tasks {
			c.fail("found task %s, expected rank %d", k.Id, tasks)
		}
		tasks++
		if !IsTaskLive(k.State) {
			if !IsTaskTerminal(k.State) {
				c.fail("task %s has the invalid state %d", k.Id, k.State)
			}
			if a.State == pb.AttemptState_ATTEMPT_STATE_LIVE && k.State != pb.TaskState_TASK_STATE_SUCCEEDED {
				c.fail("task %s is %s, but its attempt is live", k.Id, EnumText(k.State))
			}
			continue
		}
		live++
		want := pb.TaskDesired_TASK_DESIRED_RUN
		if a.State == pb.AttemptState_ATTEMPT_STATE_ENDING {
			want = pb.TaskDesired_TASK_DESIRED_STOP
		}
		if k.Desired != want {
			c.fail("task %s has the desired state %s, but its attempt is %s", k.Id, EnumText(k.Desired), EnumText(a.State))
		}
	}
	if newest && tasks != a.WorldSize {
		c.fail("attempt %d of job %s has %d tasks, expected %d", a.Epoch, a.JobId, tasks, a.WorldSize)
	}
	if ended := a.State == pb.AttemptState_ATTEMPT_STATE_ENDED; ended == (live > 0) {
		c.fail("attempt %d of job %s is %s but has %d live tasks", a.Epoch, a.JobId, EnumText(a.State), live)
	}
}

func checkFinishedJobs(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		if !IsJobFinished(j.State) {
			if j.FinishedMs != 0 {
				c.fail("job %s is %s but has the finish time %d", j.Id, EnumText(j.State), j.FinishedMs)
			}
			continue
		}
		if j.FinishedMs == 0 {
			c.fail("job %s is %s but has no finish time", j.Id, EnumText(j.State))
		}
		for a := range c.s.allocations.recordsWithPrefix(nulTerminatedKey(j.Id)) {
			if c.s.Task(a.TaskId).GetState() != pb.TaskState_TASK_STATE_LOST {
				c.fail("job %s is %s, but its task %s still has an allocation", j.Id, EnumText(j.State), a.TaskId)
			}
		}
	}
}

func checkUniqueJobNames(c *invariantChecker) {
	seen := map[string]string{}
	for j := range c.s.UnfinishedJobs() {
		if j.Spec.GetName() == "" || j.Parent != "" {
			continue
		}
		key := string(nulTerminatedKey(JobQueue(j.Spec), j.Spec.GetName()))
		if other := seen[key]; other != "" {
			c.fail("unfinished jobs %s and %s have the same name", other, j.Id)
		}
		seen[key] = j.Id
	}
}
