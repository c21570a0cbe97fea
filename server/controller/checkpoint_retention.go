package controller

import (
	"cmp"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	// defaultCheckpointRetention is how long a finished job with checkpoints is kept, unless the
	// setting scheduler.checkpoint_retention overrides the time.
	defaultCheckpointRetention = 7 * 24 * time.Hour
	// maxCheckpointedJobs bounds the state. It is the number of job records, including array tasks,
	// that are kept for finished jobs with checkpoints.
	maxCheckpointedJobs = 100_000
)

// findCheckpointedJobs returns an entry for each job in finished that has checkpoints. The entry is
// true if the job is retained, and false if the job has expired. An array job has checkpoints if any
// of its tasks has. finished must be in order of finish time.
func (c *Controller) findCheckpointedJobs(finished []*pb.Job) map[string]bool {
	owners := map[string]bool{}
	for id := range c.st.CheckpointedJobs() {
		if parent := c.st.Job(c.st.Job(id).GetParent()); parent.GetSpec().GetArray() != nil {
			owners[parent.Id] = true
		} else {
			owners[id] = true
		}
	}
	var jobs []*pb.Job
	for _, j := range finished {
		if owners[j.Id] {
			jobs = append(jobs, j)
		}
	}
	retentionMS := cmp.Or(c.st.SchedulerConfig().GetCheckpointRetentionMs(), defaultCheckpointRetention.Milliseconds())
	return retainCheckpointedJobs(jobs, c.wallClockMS()-retentionMS, maxCheckpointedJobs)
}

// retainCheckpointedJobs decides for each job whether the job is retained. A job expires if it
// finished before cutoffMS. While more than limit records remain, the user with the most records
// loses the oldest job, so one user's sweep does not displace the jobs of a user who has fewer.
// jobs must be in order of finish time.
func retainCheckpointedJobs(jobs []*pb.Job, cutoffMS int64, limit int) map[string]bool {
	retained, byUser, total := map[string]bool{}, map[string]*userJobs{}, 0
	var users []*userJobs
	for _, j := range jobs {
		if retained[j.Id] = j.FinishedMs >= cutoffMS; !retained[j.Id] {
			continue
		}
		u := byUser[j.User]
		if u == nil {
			u = &userJobs{}
			byUser[j.User], users = u, append(users, u)
		}
		u.jobs, u.records, total = append(u.jobs, j), u.records+jobRecordCount(j), total+jobRecordCount(j)
	}
	for total > limit {
		u := slices.MaxFunc(users, func(a, b *userJobs) int { return cmp.Compare(a.records, b.records) })
		oldest := u.jobs[0]
		retained[oldest.Id] = false
		u.jobs, u.records, total = u.jobs[1:], u.records-jobRecordCount(oldest), total-jobRecordCount(oldest)
	}
	return retained
}

// userJobs holds one user's retained jobs, oldest first.
type userJobs struct {
	jobs    []*pb.Job
	records int
}
