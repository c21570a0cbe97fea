package controller

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file decides how long finished jobs keep their results: checkpoints and written files. A job stays in the
// state while it has results, and loses them when it is archived.

const (
	// checkpointRetentionBeforeVersion11 applies until all servers can record the deletion of a result.
	checkpointRetentionBeforeVersion11 = 7 * 24 * time.Hour
	// maxCheckpointedJobs bounds the state. It is the number of job records, including array tasks,
	// that are kept for finished jobs with checkpoints.
	maxCheckpointedJobs = 100_000
	// maxJobsWithFiles is the same bound for the jobs that have only written files.
	maxJobsWithFiles = 20_000
	// maxOldWrittenVersions limits the versions with written files that outlive WrittenFilesRetention. It leaves
	// half of maxArtifactsForWrittenFiles to new jobs.
	maxOldWrittenVersions = 5_000
)

// resultOwner returns the ID of the job that is kept or archived together with the given job.
func (c *Controller) resultOwner(jobID string) string {
	if parent := c.st.Job(jobID).GetParent(); parent != "" && c.st.Job(parent).GetSpec().GetArray() != nil {
		return parent
	}
	return jobID
}

// findJobsWithResults returns the jobs in finished whose results decide their lifetime. An entry is true if the
// job is retained, and false if the job must be archived now. An array job has results if any of its tasks has.
// finished must be in order of finish time.
func (c *Controller) findJobsWithResults(finished []*pb.Job) map[string]bool {
	hasCheckpoints := make(map[string]bool, len(finished)) // false for a job that has only written files
	for _, v := range c.writtenVersions() {
		hasCheckpoints[c.resultOwner(state.WriterOfFiles(c.st, v).Id)] = false
	}
	for id := range c.st.CheckpointedJobs() {
		hasCheckpoints[c.resultOwner(id)] = true
	}
	isLasting := c.st.Supports(stateversion.LastingResults)
	var withCheckpoints, withFiles []*pb.Job
	for _, j := range finished {
		if isCheckpointed, isStored := hasCheckpoints[j.Id]; isCheckpointed {
			withCheckpoints = append(withCheckpoints, j)
		} else if isLasting && (isStored || c.hasFilesOnlyOnNodes(j)) {
			withFiles = append(withFiles, j)
		}
	}
	var cutoffMS int64
	if retentionMS := c.st.SchedulerConfig().GetCheckpointRetentionMs(); retentionMS > 0 {
		cutoffMS = c.wallClockMS() - retentionMS
	} else if !isLasting {
		cutoffMS = c.wallClockMS() - checkpointRetentionBeforeVersion11.Milliseconds()
	}
	retained := retainJobs(withCheckpoints, cutoffMS, maxCheckpointedJobs)
	withinLimit := retainJobs(withFiles, cutoffMS, maxJobsWithFiles)
	for _, j := range withFiles {
		if withinLimit[j.Id] || j.FinishedMs < cutoffMS { // the other jobs have the lifetime of a job without results
			retained[j.Id] = withinLimit[j.Id]
		}
	}
	return retained
}

// hasFilesOnlyOnNodes reports whether a job or one of its array tasks has written files that were not stored.
func (c *Controller) hasFilesOnlyOnNodes(j *pb.Job) bool {
	if j.Spec.GetArray() != nil {
		for child := range c.st.Children(j.Id) {
			if child.FilesNotice != "" {
				return true
			}
		}
	}
	return j.FilesNotice != ""
}

// writtenVersions returns the versions with the written files of the jobs in the state.
func (c *Controller) writtenVersions() (versions []*pb.ArtifactVersion) {
	if !c.st.Supports(stateversion.LastingResults) {
		return nil
	}
	for v := range c.st.WrittenFileVersions() {
		if state.WriterOfFiles(c.st, v) != nil {
			versions = append(versions, v)
		}
	}
	return versions
}

// lastingWrittenVersions returns the versions with written files that stay although they have expired. Above
// limit, the user with the most such versions loses the oldest one.
func (c *Controller) lastingWrittenVersions(limit int) map[*pb.ArtifactVersion]bool {
	now := c.wallClockMS()
	old := slices.DeleteFunc(c.writtenVersions(), func(v *pb.ArtifactVersion) bool { return !state.IsVersionExpired(v, now) })
	slices.SortStableFunc(old, func(a, b *pb.ArtifactVersion) int { return cmp.Compare(a.UsedMs, b.UsedMs) })
	surplus := findSurplus(old, limit, func(v *pb.ArtifactVersion) (string, int) { return v.User, 1 })
	lasting := make(map[*pb.ArtifactVersion]bool, len(old))
	for _, v := range old {
		if !surplus[v] {
			lasting[v] = true
		}
	}
	return lasting
}

// retainJobs decides for each job whether the job is retained. A job expires if it finished before cutoffMS, or if
// more than limit records remain. jobs must be in order of finish time.
func retainJobs(jobs []*pb.Job, cutoffMS int64, limit int) map[string]bool {
	recent := slices.DeleteFunc(slices.Clone(jobs), func(j *pb.Job) bool { return j.FinishedMs < cutoffMS })
	surplus := findSurplus(recent, limit, func(j *pb.Job) (string, int) { return j.User, jobRecordCount(j) })
	retained := make(map[string]bool, len(jobs))
	for _, j := range jobs {
		retained[j.Id] = j.FinishedMs >= cutoffMS && !surplus[j]
	}
	return retained
}

// findSurplus returns the items that exceed a limit of records. The user with the most records loses the oldest
// item, so one user's sweep does not displace the items of a user who has fewer. items must be sorted by age,
// oldest first.
func findSurplus[T comparable](items []T, limit int, describe func(T) (user string, records int)) map[T]bool {
	type share struct {
		items   []T
		records int
	}
	surplus := map[T]bool{}
	byUser := map[string]*share{}
	var shares []*share
	total := 0
	for _, item := range items {
		user, records := describe(item)
		if byUser[user] == nil {
			byUser[user] = &share{}
			shares = append(shares, byUser[user])
		}
		s := byUser[user]
		s.items = append(s.items, item)
		s.records += records
		total += records
	}
	for total > limit {
		s := slices.MaxFunc(shares, func(a, b *share) int { return cmp.Compare(a.records, b.records) })
		_, records := describe(s.items[0])
		surplus[s.items[0]] = true
		s.items = s.items[1:]
		s.records -= records
		total -= records
	}
	return surplus
}
