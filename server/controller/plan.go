package controller

import (
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
	"llmos/server/usageforecast"
)

// schedulingLoop decides when to run a scheduling pass. At most one plan is in flight, and the next
// pass waits until the state includes that plan.
type schedulingLoop struct {
	proposalSlot
	passNeeded         bool          // a relevant change occurred since the last pass
	nextPassAt         time.Duration // time of the next timed pass; 0 if none is scheduled
	cache              scheduler.PassCache
	lastPlan           *scheduler.Plan          // result of the last pass, used by Explain
	cutoffs            bucketCutoffs[*jobEntry] // backlog buckets that the last pass saw only in part
	blockedKinds       blockedKindCache         // job kinds that the last pass could not place
	runGangs           runGangs
	volumeWaits        map[string]volumeWait // by job ID, as of the last call of schedulableJobs
	backoffs           map[string]*placementBackoff
	evictionRejections int                         // consecutive plans that had a rejected eviction
	passCost           usageforecast.PassCostModel // linear model of pass duration by number of gangs placed
	gangsPlaced        int                         // gangs placed since the last TakePassStats call
	passRan            bool                        // a pass ran since the last TakePassStats call
	// notBefore is the earliest time of the next pass. It leaves half of the loop's time for other
	// work.
	notBefore  time.Duration
	idlePasses idlePassLimiter
}

// targetPassDuration is the target upper bound on the duration of a scheduling pass. Submissions
// and reports are delayed while a pass runs.
const targetPassDuration = 50 * time.Millisecond

// Bounds on the number of gangs per plan. maxGangsPerPlan also applies until pass durations have
// been measured. minGangsPerPlan applies however long a pass takes: if the fixed cost of a pass
// already exceeds the target duration, smaller plans would only add passes.
const (
	maxGangsPerPlan = 1024
	minGangsPerPlan = 256
)

func newSchedulingLoop() schedulingLoop {
	return schedulingLoop{backoffs: map[string]*placementBackoff{}, runGangs: runGangs{}}
}

// placementBackoff delays a job whose placements the state machine repeatedly rejects, so that the
// job does not displace other jobs in every pass.
type placementBackoff struct {
	count  int
	until  time.Duration // the job is not scheduled before this time
	reason string
}

// A job backs off exponentially after more than rejectionsBeforeBackoff consecutive rejected
// placements.
const (
	rejectionsBeforeBackoff = 2
	minPlacementBackoff     = time.Second
	maxPlacementBackoff     = time.Minute
)

// run runs a scheduling pass if a pass is needed and allowed now, and proposes the
// resulting plan.
func (l *schedulingLoop) run(c *Controller) {
	if wake := l.nextBackoffExpiry(); wake > 0 && wake <= c.now {
		l.passNeeded = true
	}
	if l.nextPassAt > 0 && l.nextPassAt <= c.now {
		l.passNeeded = true
	}
	if !l.passNeeded || c.now < l.earliestPass() || !l.canPropose(c, true) || c.st.Cluster().GetPaused() {
		return
	}
	l.passNeeded, l.blockedKinds = false, blockedKindCache{}
	l.pruneBackoffs(c.view, c.now)
	clear(l.runGangs)
	pending, cutoffs, resumes := c.schedulableJobs()
	l.cutoffs = cutoffs
	l.nextPassAt = earlierNonZero(resumes, c.nextTimedPass(len(pending) > 0))
	if len(pending) == 0 && !c.needsPassWithoutPending() {
		c.setLastPlan(nil)
		return
	}
	s := c.schedulerSnapshot(pending)
	s.Sizes = c.desiredElasticSizes(&s)
	if len(s.Sizes) > 0 {
		c.constrainGrowth(&s)
	}
	s.Turnover = c.replicaTurnover()
	if l.lastPlan != nil {
		s.History = l.lastPlan.History
	}
	plan := l.cache.Schedule(s, c.schedulerPolicy())
	l.passRan = true
	l.idlePasses.record(&s, plan, c.now)
	c.setLastPlan(plan)
	l.blockedKinds = blockedKindsAfterPass(plan, pending, c.hasRunningElasticJob())
	l.gangsPlaced += len(plan.Placements)
	l.passNeeded = plan.Truncated || (plan.PreemptionLimited && plan.HasChanges())
	if apply := c.buildApplyPlan(plan); apply != nil {
		c.propose(l, c.appendYieldCommands([]*pb.Command{{Op: &pb.Command_ApplyPlan{ApplyPlan: apply}}}, plan))
	}
}

func (l *schedulingLoop) earliestPass() time.Duration {
	return max(l.notBefore, l.idlePasses.notBefore())
}

func (l *schedulingLoop) nextWakeup(c *Controller) time.Duration {
	at := earliestAfter(c.now, l.nextBackoffExpiry(), l.nextPassAt)
	if l.passNeeded {
		at = earliestAfter(c.now, at, l.earliestPass())
	}
	return at
}

func (l *schedulingLoop) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	if !applied {
		l.passNeeded = true
		return
	}
	c.handlePlanResults(ev.Results)
}

// setLastPlan stores the result of a pass, and schedules the evaluation of the services whose
// replicas start or stop moving.
func (c *Controller) setLastPlan(plan *scheduler.Plan) {
	before := c.planning.movingReplicas()
	c.planning.lastPlan = plan
	if now := c.planning.movingReplicas(); !slices.Equal(before, now) {
		for _, id := range slices.Concat(before, now) {
			if j := c.st.Job(id); j != nil {
				c.services.markDirty(j.Parent)
			}
		}
	}
}

// movingReplicas returns the IDs of the replicas that must leave their nodes for a wide job.
func (l *schedulingLoop) movingReplicas() []string {
	if l.lastPlan == nil {
		return nil
	}
	return l.lastPlan.Moves
}

// needsPassWithoutPending reports whether a pass is useful although no job is pending. Elastic jobs
// may be able to grow, and a reservation may require evictions.
func (c *Controller) needsPassWithoutPending() bool {
	for range c.st.Reservations() {
		return true
	}
	return c.hasRunningElasticJob()
}

func (c *Controller) hasRunningElasticJob() bool { return len(c.view.elastic) > 0 }

// nextTimedPass returns the time of the next timer-driven pass, or 0 if none is needed. Passes
// repeat while jobs are pending, because wait times, run times and predictions change. Passes also
// run to resize elastic jobs, and when a reservation starts or ends.
func (c *Controller) nextTimedPass(waiting bool) (at time.Duration) {
	if waiting {
		at = c.now + c.cfg.PlanInterval
	}
	if every := c.elasticInterval(); every > 0 && c.hasRunningElasticJob() {
		due := c.sizing.computedAt + every
		if !c.sizing.valid || due <= c.now { // the next pass computes the sizes
			due = c.now + every
		}
		at = earlierNonZero(at, due)
	}
	nowMS := c.wallClockMS()
	for r := range c.st.Reservations() {
		for _, ms := range []int64{r.StartMs, r.EndMs} {
			if ms > nowMS {
				at = earlierNonZero(at, c.now+time.Duration(ms-nowMS)*time.Millisecond)
			}
		}
	}
	return at
}

// TakePassStats returns the number of gangs placed and whether a scheduling pass ran since the
// previous call. The caller should time Ready and send a PassTimed event, which the controller uses
// to tune the plan size.
func (c *Controller) TakePassStats() (gangs int, ran bool) {
	gangs, ran = c.planning.gangsPlaced, c.planning.passRan
	c.planning.gangsPlaced, c.planning.passRan = 0, false
	return gangs, ran
}

// A pass that takes longer than slowPassThreshold is followed by a cooldown of the same length, up
// to maxPassCooldown. On a busy cluster every change triggers a pass, which would otherwise starve
// reports and sessions.
const (
	slowPassThreshold = 5 * time.Millisecond
	maxPassCooldown   = time.Second
)

func (c *Controller) recordPassDuration(ev PassTimed) {
	if ev.Gangs > 0 {
		c.planning.passCost.Observe(float64(ev.Gangs), ev.Duration.Seconds())
	}
	if ev.Duration > slowPassThreshold {
		c.planning.notBefore = c.now + min(ev.Duration, maxPassCooldown)
	}
}

// schedulerSnapshot builds the scheduler's input from the replicated state and the leader's
// in-memory data.
func (c *Controller) schedulerSnapshot(pending []scheduler.Job) scheduler.Snapshot {
	nodes := c.withVolumeDiskFree(c.view.nodeSnapshot(), pending)
	s := scheduler.Snapshot{NowMS: c.wallClockMS(), Nodes: nodes, Pending: schedulerinput.WithReachabilityConstraints(pending, nodes),
		Running: make([]scheduler.RunningAttempt, 0, len(c.view.running))}
	for _, e := range c.view.running {
		s.Running = append(s.Running, c.runningAttemptAt(e, s.NowMS))
	}
	for q := range c.st.Queues() {
		s.Queues = append(s.Queues, schedulerinput.QueueFromProto(q))
	}
	for r := range c.st.Reservations() {
		s.Reservations = append(s.Reservations, c.guard.ConstrainReservation(c.st, toSchedulerReservation(r)))
	}
	s.Kept = c.keptCapacity(s.NowMS)
	s.Past = c.decayedUsage(s.Nodes)
	s.Packing = c.learner.Prices(s.Nodes)
	c.setPriorityIndexes(&s)
	schedulerinput.ApplyMoveToFront(s.Pending)
	return s
}

// runningAttemptAt returns the scheduler's representation of a running attempt at time nowMS.
func (c *Controller) runningAttemptAt(e *jobEntry, nowMS int64) scheduler.RunningAttempt {
	if e.running == nil {
		r := toSchedulerRunning(c.st, e.job, e.attempt)
		e.running = &r
	}
	r := *e.running
	if e.job.Replica != nil {
		c.protectOldReplica(e.job, &r)
	}
	r.CheckpointMS = e.job.SavedMs
	// Until a checkpoint is registered, assume that the job saves at its declared interval.
	if every := e.job.GetSpec().GetCheckpointEveryMs(); r.CheckpointMS == 0 && every > 0 && e.attempt.GetRunningMs() > 0 {
		since := nowMS - e.attempt.RunningMs
		r.CheckpointMS = e.attempt.RunningMs + since/every*every
	}
	c.setPredictedEnd(e, &r, nowMS)
	return r
}

// buildApplyPlan converts a scheduler plan to an ApplyPlan command. It returns nil if the plan
// changes nothing.
func (c *Controller) buildApplyPlan(plan *scheduler.Plan) *pb.ApplyPlan {
	if !plan.HasChanges() {
		return nil
	}
	apply := &pb.ApplyPlan{Gangs: make([]*pb.GangPlacement, 0, len(plan.Placements))}
	for _, e := range plan.Evictions {
		apply.Evictions = append(apply.Evictions, &pb.Eviction{JobId: e.JobID, Epoch: e.Epoch, Kind: pb.EvictionKind(e.Kind),
			ForJob: e.For, Reason: e.Reason})
	}
	for _, n := range plan.Claims {
		apply.Claims = append(apply.Claims, &pb.SetClaim{JobId: n.JobID, Claim: claimToProto(n)})
	}
	for i := range plan.Placements {
		apply.Gangs = append(apply.Gangs, c.buildRunPlacement(&plan.Placements[i]))
	}
	return apply
}

func claimToProto(n scheduler.ClaimUpdate) *pb.Claim {
	if n.Claim == nil {
		return nil
	}
	record := &pb.Claim{Kind: pb.ClaimKind(n.Claim.Kind), UntilMs: n.Claim.UntilMS, Counts: n.Claim.Counts, Reason: n.Reason}
	for _, s := range n.Claim.Slots {
		record.Slots = append(record.Slots, &pb.ClaimSlot{NodeId: s.NodeID, CpuMilli: s.CPU, MemoryBytes: s.Memory, DiskBytes: s.Disk, Devices: grantsToProto(s.Devices)})
	}
	return record
}

func grantsToProto(grants []scheduler.DeviceGrant) []*pb.DeviceGrant {
	var records []*pb.DeviceGrant
	for _, d := range grants {
		records = append(records, &pb.DeviceGrant{DeviceId: d.DeviceID, ShareMilli: d.Share, MemoryBytes: d.Memory})
	}
	return records
}

// schedulableJobs returns the pending jobs that a pass should consider now, and the cutoffs of the
// truncated backlog buckets. resumes is the earliest time at which a job leaves its retry backoff,
// checkpoint wait or hook exclusion, or 0 if no job is delayed.
func (c *Controller) schedulableJobs() (jobs []scheduler.Job, cutoffs bucketCutoffs[*jobEntry], resumes time.Duration) {
	nowMS := c.wallClockMS()
	jobs = make([]scheduler.Job, 0, len(c.view.pending))
	var withVolumes []*jobEntry
	c.images.forgetWaitingJobs()
	for _, e := range c.view.pending {
		if len(e.job.BlockedBy) > 0 || state.IsJobHeld(c.st, e.job) {
			continue
		}
		if e.job.RetryMs > nowMS {
			resumes = earlierNonZero(resumes, c.now+time.Duration(e.job.RetryMs-nowMS)*time.Millisecond)
			continue
		}
		lacksImage := c.waitForImages(e.job, slices.Values([]*pb.Job{e.job}))
		if lacksImage || c.explainUnreachableResume(e.job) != nil || c.explainWaitForFiles(e.job) != nil {
			resumes = earlierNonZero(resumes, c.now+c.cfg.PlanInterval)
			continue
		}
		if c.unavailableVolume(e.job) != nil {
			resumes = earlierNonZero(resumes, c.now+c.cfg.PlanInterval)
			if c.keepsPlaceInVolumeLines(e.job) {
				withVolumes = append(withVolumes, e)
			}
			continue
		}
		if w := c.checkpointWaitFor(e.job); w != nil {
			resumes = earlierNonZero(resumes, c.now+time.Duration(w.untilMS-nowMS)*time.Millisecond)
			continue
		}
		if c.isInBackoff(e.job) {
			continue
		}
		if len(state.VolumeMounts(e.job.Spec)) > 0 {
			withVolumes = append(withVolumes, e)
		} else if job, ok := c.buildPendingRun(e, nowMS); ok {
			jobs = append(jobs, job)
		}
	}
	withVolumes, c.planning.volumeWaits = takeVolumeTurns(withVolumes, c.planning.lastPlan)
	for _, e := range withVolumes {
		if c.unavailableVolume(e.job) != nil {
			continue
		}
		if job, ok := c.buildPendingRun(e, nowMS); ok {
			jobs = append(jobs, job)
		}
	}
	jobs, cutoffs = c.view.backlog.appendBucketHeads(jobs, nowMS, func(b *jobBucket[*jobEntry]) (scheduler.Job, bool) {
		e := b.value
		if len(e.job.BlockedBy) > 0 || state.IsJobHeld(c.st, e.job) {
			return scheduler.Job{}, false
		}
		if c.waitForImages(e.job, b.all) {
			resumes = earlierNonZero(resumes, c.now+c.cfg.PlanInterval)
			return scheduler.Job{}, false
		}
		return c.buildPendingJob(e, nowMS), true
	}, c.isInBackoff)
	if endMS := c.hookExclusions.endMS; endMS > nowMS {
		resumes = earlierNonZero(resumes, c.now+time.Duration(endMS-nowMS)*time.Millisecond)
	}
	return jobs, cutoffs, resumes
}

// isInBackoff reports whether a job is excluded from scheduling because its placements were
// repeatedly rejected.
func (c *Controller) isInBackoff(j *pb.Job) bool {
	r := c.planning.backoffs[j.Id]
	return r != nil && r.until > c.now
}

func (c *Controller) buildPendingJob(e *jobEntry, nowMS int64) scheduler.Job {
	job := c.guard.ConstrainJob(c.st, e.value, e.job.Spec, access.JobLimit(e.job), state.FindImageRecord(c.st.Job, e.job).Images())
	job.Avoid = avoidedNodeIDs(e.job, nowMS)
	c.hookExclusions.constrain(c.st, e.job, &job, nowMS)
	c.placeNearVolumes(e.job.Spec, e.job.User, &job)
	c.placeSpareNearGang(e.job, &job)
	c.excludeOldAgents(e.job, &job)
	job.WaitedMS = max(0, nowMS-max(e.job.SubmittedMs, e.job.ReadyMs))
	c.setPredictedRuntime(e, &job)
	return job
}

// arrivalNeedsPass reports whether a newly submitted job requires a scheduling pass. No pass is
// needed if an identical job ahead of the new job is blocked.
func (c *Controller) arrivalNeedsPass(a jobArrival) bool {
	if len(a.job.Spec.GetServices()) > 0 || state.RunOwnerID(a.job) != "" || len(state.VolumeMounts(a.job.Spec)) > 0 {
		return true
	}
	if a.job.State == pb.JobState_JOB_STATE_PENDING && len(c.missingImages(a.job)) > 0 {
		mustWait := len(a.job.BlockedBy) > 0 || state.IsJobHeld(c.st, a.job) || a.job.Spec.StartAfterMs > 0
		return mustWait || !c.waitForImages(a.job, slices.Values([]*pb.Job{a.job})) // the end of the import causes a pass
	}
	if a.job.State != pb.JobState_JOB_STATE_PENDING || c.view.backlog.representativeJob(c.planning.cutoffs, a.job) != nil {
		return false
	}
	job := c.buildPendingJob(a.entry, c.wallClockMS())
	job.ID = a.job.Id
	return !c.planning.blockedKinds.canSkipPass(&job)
}

func (c *Controller) buildGangPlacement(p *scheduler.Placement) *pb.GangPlacement {
	j := c.st.Job(p.JobID)
	g := &pb.GangPlacement{JobId: p.JobID, Epoch: compat.ClusterGeneration(c.st.Cluster()).NextNumberAfter(j.Epoch),
		Counts: p.Counts, Reason: p.Reason, Tasks: make([]*pb.TaskPlacement, 0, len(p.Tasks))}
	for i := range p.Tasks {
		g.Tasks = append(g.Tasks, &pb.TaskPlacement{NodeId: p.Tasks[i].NodeID, Ports: p.Tasks[i].Ports, Devices: clearFractionalShares(grantsToProto(p.Tasks[i].Devices))})
	}
	if g.Reason == "" {
		g.Reason = describeInputLocality(c.st, toSchedulerInputs(c.st, j.Spec), g.Tasks)
	}
	return g
}

// clearFractionalShares sets fractional device shares to 0. The state machine then computes each
// share according to the active state version.
func clearFractionalShares(grants []*pb.DeviceGrant) []*pb.DeviceGrant {
	for _, g := range grants {
		g.ShareMilli = g.ShareMilli / 1000 * 1000
	}
	return grants
}

// handlePlanResults records the rejected placements and evictions of a plan. A rejected gang is
// planned again on the next state.
func (c *Controller) handlePlanResults(results []*pb.Result) {
	rejected := false
	for _, r := range results {
		for _, g := range r.GetGangs() {
			if g.Fault == nil {
				delete(c.planning.backoffs, g.JobId)
				continue
			}
			c.planning.passNeeded = true
			ref := c.planning.backoffs[g.JobId]
			if ref == nil {
				ref = &placementBackoff{}
				c.planning.backoffs[g.JobId] = ref
			}
			ref.count++
			ref.reason = g.Fault.Message
			if ref.count > rejectionsBeforeBackoff {
				ref.until = c.now + backoff.Delay(minPlacementBackoff, maxPlacementBackoff, ref.count-rejectionsBeforeBackoff-1)
			}
		}
		if r.GetFault() != nil {
			c.planning.passNeeded = true
			c.planning.retryAt = c.now + maxRetryDelay
		}
		for _, f := range r.GetEvictions() {
			if f.GetKind() != pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
				rejected = true
			}
		}
	}
	if !rejected {
		c.planning.evictionRejections = 0
		return
	}
	// Replan immediately after the first few rejected evictions. After that, wait for a state
	// change or a timed pass, because every pass would propose the same eviction.
	c.planning.evictionRejections++
	c.planning.passNeeded = c.planning.passNeeded || c.planning.evictionRejections <= rejectionsBeforeBackoff
}

// pruneBackoffs clears expired backoffs and deletes the entries of jobs that are no longer pending.
func (l *schedulingLoop) pruneBackoffs(w *schedulerView, now time.Duration) {
	for id, r := range l.backoffs { // unordered: each entry is handled independently
		if r.until <= now {
			r.until = 0
		}
		if w.syncedState.Job(id).GetState() != pb.JobState_JOB_STATE_PENDING {
			delete(l.backoffs, id)
		}
	}
}

// nextBackoffExpiry returns the time at which the next placement backoff expires, or 0 if no job is
// in backoff.
func (l *schedulingLoop) nextBackoffExpiry() time.Duration {
	var at time.Duration
	for _, r := range l.backoffs { // unordered: the minimum is the same in any order
		if r.until > 0 && (at == 0 || r.until < at) {
			at = r.until
		}
	}
	return at
}
