package controller

import (
	"math"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// housekeepingLoop proposes periodic maintenance commands. Collect deletes old records to bound the
// state size, and VerifyHash makes every server compare its state hash with the leader's. An idle
// cluster gets no housekeeping entries unless jobs or ephemeral nodes expire.
type housekeepingLoop struct {
	proposalSlot
	collectAt     time.Duration
	scanAt        time.Duration // earliest time of the next periodic scan of the finished jobs
	lastCollectAt time.Duration // time of the last Collect proposal
	lowDiskAt     time.Duration // earliest time of the next deletion for disk space
	verifiedAt    time.Duration
	verifiedIndex uint64 // log index of the last hash sent for verification
	finishedJobs  int    // number of finished jobs at the last scan
	moreToCollect bool   // the last scan found more expired jobs than one Collect deletes
	quietIndex    uint64 // the log counts as idle until it grows past this index

	lowDisk lowDiskPlan // the last plan
}

// usageRetentionDays is the number of days for which usage records are kept.
const usageRetentionDays = 400

// maxIdempotencyKeys is the maximum number of idempotency keys kept for finished jobs, regardless
// of age. Retries arrive within minutes, and this many keys cover half an hour at the peak
// submission rate.
const maxIdempotencyKeys = 100_000

// maxRecordsPerCollect is the maximum number of records of each kind that one Collect deletes. The
// value keeps up with large arrays that finish very quickly, but is small enough that applying the
// entry causes no noticeable delay.
const maxRecordsPerCollect = 2048

// jobsPerScanInterval is the number of finished jobs that add one CollectInterval to the time between two scans.
const jobsPerScanInterval = 10_000

func newHousekeepingLoop(c *Controller) *housekeepingLoop {
	index := c.st.Index()
	return &housekeepingLoop{verifiedAt: c.now, verifiedIndex: index, quietIndex: index, collectAt: c.now + c.cfg.CollectInterval,
		lowDiskAt: c.now + lowDiskInterval} // the previous leader may just have deleted results
}

func (l *housekeepingLoop) run(c *Controller) {
	index := c.st.Index()
	// A large array can finish thousands of jobs per second, so collecting only on a timer would
	// let finished jobs accumulate in memory.
	finished := c.st.FinishedCount()
	hasBacklog := finished > l.finishedJobs+maxRecordsPerCollect || l.moreToCollect && finished != l.finishedJobs
	due := c.now >= l.collectAt || hasBacklog
	many := index >= l.verifiedIndex+c.cfg.VerifyEntries
	if (!due && !many) || !l.canPropose(c, true) {
		return
	}
	verify := index > l.quietIndex && (many || c.now-l.verifiedAt >= c.cfg.VerifyInterval)
	var commands []*pb.Command
	if verify {
		hash := c.st.Hash()
		commands = append(commands, &pb.Command{Op: &pb.Command_VerifyHash{VerifyHash: &pb.VerifyHash{Index: index, Hash: hash[:]}}})
		l.verifiedIndex, l.verifiedAt, l.quietIndex = index, c.now, index
	}
	if due {
		l.collectAt = c.now + c.cfg.CollectInterval
		c.gangs.removeExpired(c.st, c.now)
		c.removeExpiredArrayInputs()
		before, old, named := l.scanJobs(c, hasBacklog)
		overdue := index > l.quietIndex && c.now-l.lastCollectAt >= c.cfg.VerifyInterval
		versions := c.findExpiredVersions()
		lowDisk := l.relieveLowDisks(c)
		if old > 0 || len(versions) > 0 || len(lowDisk.jobs)+len(lowDisk.copies) > 0 || verify || overdue {
			l.lastCollectAt = c.now
			for _, job := range lowDisk.jobs {
				named = append(named, job.JobId)
			}
			collect := c.buildCollectCommand(before, named)
			collect.ExpiredVersions = versions
			collect.LowDiskJobs = lowDisk.jobs
			collect.LowDiskCopies = lowDisk.copies
			commands = append(commands, &pb.Command{Op: &pb.Command_Collect{Collect: collect}})
		}
		commands = append(commands, c.removeExpiredNodes()...)
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

// scanJobs calls findExpiredJobs if a scan is due. Jobs with results stay for a long time and every scan reads them, so the
// interval grows with the number of finished jobs.
func (l *housekeepingLoop) scanJobs(c *Controller, hasBacklog bool) (beforeMS int64, old int, named []string) {
	if c.now < l.scanAt && !hasBacklog {
		return 0, 0, nil
	}
	beforeMS, old, named = c.findExpiredJobs()
	l.finishedJobs = c.st.FinishedCount()
	l.moreToCollect = old > maxRecordsPerCollect
	l.scanAt = c.now + time.Duration(l.finishedJobs/jobsPerScanInterval)*c.cfg.CollectInterval
	return beforeMS, old, named
}

// relieveLowDisks calls planLowDisk at most once in each lowDiskInterval, and starts the plan's moves.
func (l *housekeepingLoop) relieveLowDisks(c *Controller) lowDiskPlan {
	if c.now < l.lowDiskAt {
		return lowDiskPlan{}
	}
	l.lowDiskAt = c.now + lowDiskInterval
	l.lowDisk = c.planLowDisk(l.lowDisk)
	c.planner.SetMoves(l.lowDisk.moves)
	return l.lowDisk
}

func (l *housekeepingLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.collectAt)
}

func (l *housekeepingLoop) proposalDone(*Controller, ProposalDone, bool) {
	l.quietIndex = max(l.quietIndex, l.appliedIndex)
}

// waitsForEvaluations reports whether an evaluation can still add metrics to j.
func (c *Controller) waitsForEvaluations(j *pb.Job) bool {
	if j.Spec.GetEachCheckpoint() == nil {
		return false
	}
	for evaluation := range c.st.OwnedJobs(state.OwnerLink{JobID: j.Id, Relation: state.Evaluation}) {
		if !state.IsJobFinished(evaluation.State) {
			return true
		}
	}
	return false
}

// findExpiredJobs applies the age and count limits to finished jobs. It returns the finish-time
// cutoff for deletion, the total number of jobs to delete, and the jobs to delete regardless of the
// cutoff. Array tasks have a separate count limit, so that one user's large array does not displace
// other users' job history. Jobs with results have their own limits; see findJobsWithResults.
//
// Expired idempotency keys and tokens are not searched for here. They are deleted by every Collect,
// which runs at least once per VerifyInterval on an active log.
func (c *Controller) findExpiredJobs() (beforeMS int64, old int, named []string) {
	before := c.wallClockMS() - c.cfg.JobRetention.Milliseconds()
	capacity, arrayCapacity, newest := c.cfg.MaxRetainedJobs, c.cfg.MaxRetainedJobs, true
	finished := slices.Collect(c.st.FinishedJobs())
	retained := c.findJobsWithResults(finished)
	var expired []*pb.Job // newest first
	oldestRetainedMS := int64(math.MaxInt64)
	for _, j := range slices.Backward(finished) {
		n := jobRecordCount(j)
		keep, hasResults := retained[j.Id]
		overLimit := hasResults
		switch {
		case keep || c.waitsForEvaluations(j):
			oldestRetainedMS = j.FinishedMs
			continue
		case hasResults:
		case n > 1: // the newest array is kept regardless of its size
			arrayCapacity -= n
			overLimit, newest = arrayCapacity < 0 && !newest, false
		default:
			if capacity -= n; capacity < 0 {
				before = max(before, j.FinishedMs+1)
			}
		}
		if overLimit || j.FinishedMs < before {
			old += n
			expired = append(expired, j)
		}
	}
	// The cutoff must not pass a retained job, so the expired jobs after that job are named.
	before = min(before, oldestRetainedMS)
	for _, j := range slices.Backward(expired) {
		if j.FinishedMs >= before && len(named) < maxRecordsPerCollect {
			named = append(named, j.Id)
		}
	}
	return before, old, named
}

// maxExpiredVersionsPerCollect is lower than maxRecordsPerCollect, because deleting a version reads
// all versions of its artifact.
const maxExpiredVersionsPerCollect = 128

// findExpiredVersions returns one version of each temporary record that can be deleted.
func (c *Controller) findExpiredVersions() (refs []*pb.ArtifactRef) {
	now := c.wallClockMS()
	lasting := c.lastingWrittenVersions(maxOldWrittenVersions)
	isKept := func(v *pb.ArtifactVersion) bool {
		isExpired := state.IsVersionExpired(v, now) && !lasting[v] || c.hasLeftVolumeHistory(v, now)
		return !isExpired || v.Pin != nil || c.st.IsVersionInUse(v) || c.st.IsVersionOfUnfinishedJob(v) ||
			state.IsFromBestRun(c.st, v) ||
			slices.ContainsFunc(c.st.Artifact(v.Artifact).GetTags(), func(t *pb.ArtifactTag) bool { return t.Version == v.Version })
	}
	var last string // the artifact whose records were checked last
	for v := range c.st.ArtifactVersions("") {
		if v.Artifact == last || isKept(v) {
			continue
		}
		last = v.Artifact
		for _, record := range arrayoutput.Records(slices.Collect(c.st.ArtifactVersions(last))) {
			if slices.ContainsFunc(record, isKept) {
				continue
			}
			ref := &pb.ArtifactRef{Name: last, Version: record[len(record)-1].Version}
			if refs = append(refs, ref); len(refs) == maxExpiredVersionsPerCollect {
				return refs
			}
		}
	}
	return refs
}

// jobRecordCount returns the number of job records that a job and its array tasks occupy.
func jobRecordCount(j *pb.Job) int { return int(j.Spec.GetArray().GetCount()) + 1 }

func (c *Controller) buildCollectCommand(beforeMS int64, named []string) *pb.Collect {
	return &pb.Collect{RequestsMost: maxIdempotencyKeys, JobsFinishedBeforeMs: beforeMS, JobIds: named,
		RequestsBeforeMs:      c.wallClockMS() - c.cfg.RequestRetention.Milliseconds(),
		TokensExpiredBeforeMs: c.wallClockMS(), Limit: maxRecordsPerCollect,
		UsageBeforeDay: c.wallClockMS()/dayMS - usageRetentionDays, ReservationsEndedBeforeMs: c.wallClockMS()}
}

// wallClockMS returns the current cluster time in Unix milliseconds: the state's timestamp plus the
// time elapsed since the state was received.
func (c *Controller) wallClockMS() int64 {
	return c.st.TimeMS() + (c.now - c.stateReceivedAt).Milliseconds()
}
