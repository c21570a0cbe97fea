package controller

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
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
	// lowDiskInterval is the time between two deletions for disk space. It lets the nodes delete the content and
	// report their free space again.
	lowDiskInterval = 3 * time.Minute
)

// resultOwner returns the ID of the job that is kept or archived together with the given job.
func (c *Controller) resultOwner(jobID string) string {
	if parent := c.st.Job(c.st.Job(jobID).GetParent()); parent.GetSpec().GetArray() != nil {
		return parent.Id
	}
	return jobID
}

// findJobsWithResults returns the jobs in finished whose results decide their lifetime. An entry is true if the
// job is retained, and false if the job must be archived now. An array job has results if any of its tasks has.
// finished must be in order of finish time.
func (c *Controller) findJobsWithResults(finished []*pb.Job) map[string]bool {
	hasCheckpoints := map[string]bool{}
	for id := range c.st.CheckpointedJobs() {
		hasCheckpoints[c.resultOwner(id)] = true
	}
	hasFiles := map[string]bool{}
	for _, v := range c.writtenVersions() {
		hasFiles[c.resultOwner(state.WriterOfFiles(c.st, v).Id)] = true
	}
	isLasting := c.st.Supports(stateversion.LastingResults)
	var withCheckpoints, withFiles []*pb.Job
	for _, j := range finished {
		if hasCheckpoints[j.Id] {
			withCheckpoints = append(withCheckpoints, j)
		} else if isLasting && (hasFiles[j.Id] || c.hasFilesOnlyOnNodes(j)) {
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
	return retainFairly(old, limit, func(v *pb.ArtifactVersion) (string, int) { return v.User, 1 })
}

// retainJobs decides for each job whether the job is retained. A job expires if it finished before cutoffMS, or if
// more than limit records remain. jobs must be in order of finish time.
func retainJobs(jobs []*pb.Job, cutoffMS int64, limit int) map[string]bool {
	recent := slices.DeleteFunc(slices.Clone(jobs), func(j *pb.Job) bool { return j.FinishedMs < cutoffMS })
	withinLimit := retainFairly(recent, limit, func(j *pb.Job) (string, int) { return j.User, jobRecordCount(j) })
	retained := map[string]bool{}
	for _, j := range jobs {
		retained[j.Id] = withinLimit[j]
	}
	return retained
}

// retainFairly returns the items to keep within a limit of records. The user with the most records loses the oldest
// item, so one user's sweep does not displace the items of a user who has fewer. items must be sorted by age,
// oldest first.
func retainFairly[T comparable](items []T, limit int, describe func(T) (user string, records int)) map[T]bool {
	type share struct {
		items   []T
		records int
	}
	retained := map[T]bool{}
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
		retained[item] = true
	}
	for total > limit {
		s := slices.MaxFunc(shares, func(a, b *share) int { return cmp.Compare(a.records, b.records) })
		_, records := describe(s.items[0])
		delete(retained, s.items[0])
		s.items = s.items[1:]
		s.records -= records
		total -= records
	}
	return retained
}

// findLowDiskJobs returns the oldest finished jobs whose stored results cover the space that the nodes lack. It
// spares the jobs that finished within JobRetention, and the jobs from which another job resumes. An explicit
// retention spares all jobs.
func (c *Controller) findLowDiskJobs() (jobs []*pb.LowDiskJob) {
	if !c.st.Supports(stateversion.LastingResults) || c.st.SchedulerConfig().GetCheckpointRetentionMs() > 0 {
		return nil
	}
	missing := map[string]int64{} // by node ID
	for n := range c.st.Nodes() {
		if bytes := n.LocalData.GetMissingDiskBytes(); bytes > 0 && n.State == pb.NodeState_NODE_STATE_READY {
			missing[n.Id] = bytes
		}
	}
	if len(missing) == 0 {
		return nil
	}
	copies := c.resultCopiesOn(missing)
	for j := range c.st.UnfinishedJobs() {
		for _, needed := range []string{j.Spec.GetResume().GetJob(), j.Spec.GetService().GetWeights().GetJob()} {
			for id := range taskconventions.JobAndParents(needed) {
				delete(copies, id)
			}
		}
	}
	cutoffMS := c.wallClockMS() - c.cfg.JobRetention.Milliseconds()
	for j := range c.st.FinishedJobs() {
		if j.FinishedMs >= cutoffMS || len(jobs) == maxRecordsPerCollect {
			break
		}
		i := slices.IndexFunc(copies[j.Id], func(r resultCopy) bool { return missing[r.nodeID] > 0 })
		if i < 0 || c.waitsForEvaluations(j) {
			continue
		}
		jobs = append(jobs, &pb.LowDiskJob{JobId: j.Id, NodeId: copies[j.Id][i].nodeID})
		for _, r := range copies[j.Id] {
			missing[r.nodeID] -= r.bytes
		}
	}
	return jobs
}

// resultCopy is one node's copy of a checkpoint or of written files.
type resultCopy struct {
	nodeID string
	bytes  int64
}

// resultCopiesOn returns the copies of results on the given nodes, by the ID of their resultOwner.
func (c *Controller) resultCopiesOn(nodes map[string]int64) map[string][]resultCopy {
	copies := map[string][]resultCopy{}
	add := func(jobID string, nodeIDs []string, bytes int64) {
		for _, id := range nodeIDs {
			if nodes[id] > 0 {
				owner := c.resultOwner(jobID)
				copies[owner] = append(copies[owner], resultCopy{id, bytes})
			}
		}
	}
	for part := range c.st.Checkpoints() {
		add(part.JobId, part.NodeIds, part.SizeBytes)
	}
	for _, v := range c.writtenVersions() {
		add(state.WriterOfFiles(c.st, v).Id, v.NodeIds, v.SizeBytes)
	}
	return copies
}
