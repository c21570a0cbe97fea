package controller

import (
	"cmp"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/scheduler/fairshare"
	"llmos/server/schedulerinput"
	"llmos/server/serving"
)

// dryRunJobID is the placeholder ID of the job in a dry run. The value is not a valid job ID.
const dryRunJobID = "(this job)"

// PrepareDryRun prepares a scheduling pass that shows what would happen if user submitted spec now.
// Nothing is proposed. The returned function runs the pass. It does not access the controller,
// so any goroutine may call it. If spec is a replica of a new revision, serviceID is the ID of the
// running service. Otherwise, serviceID is empty.
func (c *Controller) PrepareDryRun(spec *pb.JobSpec, user, serviceID string) func() *pb.PlanJobResponse {
	// The replica of an update gets its volumes from the old replica.
	if x := c.explainDryRunVolumes(spec, user); x != nil && serviceID == "" {
		return func() *pb.PlanJobResponse { return &pb.PlanJobResponse{Explanation: x} }
	}
	job, snapshot, policy := c.dryRunInput(spec, user)
	st := c.st
	var replicas []serving.Replica
	if service := st.Job(serviceID); service != nil {
		// The new replica takes the place of the service's pending replicas.
		snapshot.Pending = slices.DeleteFunc(snapshot.Pending, func(j scheduler.Job) bool { return j.Group == serviceID })
		at := slices.IndexFunc(snapshot.Pending, func(j scheduler.Job) bool { return j.ID == dryRunJobID })
		snapshot.Pending[at].Group = serviceID
		replicas = c.serviceSnapshot(service).Replicas
	}
	return func() *pb.PlanJobResponse {
		plan := scheduler.Schedule(snapshot, policy)
		resp := dryRunResponse(&job, plan, st)
		if serviceID == "" || resp.StartsNow || len(resp.Evicts) > 0 {
			return resp
		}
		if !serving.CanUpdateWithoutDowntime(replicas, fitCheck(snapshot, policy, serviceID, dryRunJobID)) {
			resp.BlockedAfterStop = explainBlockedAfterStop(plan, st, serviceID, dryRunJobID)
			resp.RequiresDowntime = resp.BlockedAfterStop == nil && serving.IsServing(replicas)
		}
		return resp
	}
}

// PrepareReservationDryRun is like PrepareDryRun for a new reservation.
func (c *Controller) PrepareReservationDryRun(r *pb.Reservation) func() *pb.PlanReservationResponse {
	c.syncView()
	snapshot := c.schedulerSnapshot(nil)
	policy := c.schedulerPolicy()
	reservation := c.guard.ConstrainReservation(c.st, toSchedulerReservation(r))
	return func() *pb.PlanReservationResponse {
		found := scheduler.PredictReservationConflicts(snapshot, policy, reservation)
		return &pb.PlanReservationResponse{StoppedJobIds: found.Stopped, StayingJobIds: found.Staying, StopMs: found.StopMS}
	}
}

// dryRunInput returns the job for spec, and the input of a pass in which that job is pending.
func (c *Controller) dryRunInput(spec *pb.JobSpec, user string) (scheduler.Job, scheduler.Snapshot, scheduler.Policy) {
	c.syncView()
	job := c.dryRunJob(spec, user)
	pending, _, _ := c.schedulableJobs()
	return job, c.schedulerSnapshot(append(pending, job)), c.dryRunPolicy()
}

func (c *Controller) dryRunJob(spec *pb.JobSpec, user string) scheduler.Job {
	convert := func(spec *pb.JobSpec) scheduler.Job {
		job := schedulerinput.JobFromSpec(spec)
		job.Inputs = toSchedulerInputs(c.st, spec)
		return job
	}
	job := schedulerinput.WithMinimumReplicas(convert(spec), spec, convert)
	job.ID, job.User, job.Submit, job.Attempt = dryRunJobID, user, ^uint64(0), 1
	job.Q50, job.Q90 = c.estimateRuntime(spec, user, 0)
	job = c.guard.ConstrainJob(c.st, job, spec, nil, nil)
	c.placeNearVolumes(spec, user, &job)
	return job
}

func (c *Controller) dryRunPolicy() scheduler.Policy {
	policy := c.schedulerPolicy()
	// per-pass limits must not make the job appear pending.
	policy.MaxGangs, policy.MaxTasks = 1<<20, 1<<20
	return policy
}

// DryRunPoolSnapshot is like PoolSnapshot with the job of a dry run, whose ID it also returns.
func (c *Controller) DryRunPoolSnapshot(spec *pb.JobSpec, user string) (*state.State, scheduler.Snapshot, scheduler.Policy, string) {
	job, snapshot, policy := c.dryRunInput(spec, user)
	return c.st, snapshot, policy, job.ID
}

// PoolSnapshot returns the input of a scheduling pass, for the sizing of node pools. The caller may
// use the result on any goroutine, and must not modify its slices.
func (c *Controller) PoolSnapshot() (*state.State, scheduler.Snapshot, scheduler.Policy) {
	c.syncView()
	pending, _, _ := c.schedulableJobs()
	if len(pending) == 0 {
		return c.st, scheduler.Snapshot{}, scheduler.Policy{}
	}
	return c.st, c.schedulerSnapshot(pending), c.schedulerPolicy()
}

// explainBlockedAfterStop returns why the pending job jobID would not start even if all other
// replicas of a service had stopped. It returns nil if the job would start.
func explainBlockedAfterStop(plan *scheduler.Plan, st *state.State, serviceID, jobID string) *pb.Explanation {
	var others []string
	for r := range st.Replicas(serviceID) {
		if r.Id != jobID {
			others = append(others, r.Id)
		}
	}
	reason, blocked := plan.ExplainWithout(jobID, others)
	if !blocked {
		return nil
	}
	return pendingReasonToProto(reason)
}

func pendingReasonToProto(reason scheduler.PendingReason) *pb.Explanation {
	x := &pb.Explanation{}
	x.Reason, x.Remedy, x.Details = reason.Text, reason.Remedy, reason.Details
	switch {
	case reason.BlockedByUnbounded:
		x.Blocker = &pb.Blocker{Kind: pb.BlockerKind_BLOCKER_KIND_UNBOUNDED_JOBS}
	case reason.ClaimedBy != "":
		x.Blocker = &pb.Blocker{Kind: pb.BlockerKind_BLOCKER_KIND_CLAIM, JobId: reason.ClaimedBy}
	}
	return x
}

// dryRunResponse returns the placement or the pending reason that a plan gives the dry-run job, and
// any jobs evicted for that job.
func dryRunResponse(job *scheduler.Job, plan *scheduler.Plan, st *state.State) *pb.PlanJobResponse {
	resp := &pb.PlanJobResponse{}
	for _, e := range plan.Evictions {
		if e.For == dryRunJobID {
			resp.Evicts = append(resp.Evicts, e.JobID)
		}
	}
	for _, p := range plan.Placements {
		if p.JobID == dryRunJobID {
			resp.StartsNow, resp.Tasks = true, plannedTasks(st, job, &p)
			return resp
		}
	}
	resp.Explanation = explainPendingJob(plan, dryRunJobID, 0)
	return resp
}

func plannedTasks(st *state.State, job *scheduler.Job, p *scheduler.Placement) []*pb.PlannedTask {
	var tasks []*pb.PlannedTask
	role, left := 0, placedRoleCount(job, p, 0)
	for _, t := range p.Tasks {
		for left == 0 && role+1 < len(job.Roles) {
			role++
			left = placedRoleCount(job, p, role)
		}
		left--
		planned := &pb.PlannedTask{NodeId: t.NodeID, NodeName: st.Node(t.NodeID).GetName(), Role: job.Roles[role].Name,
			FetchBytes: missingInputBytes(st, job.Inputs, t.NodeID)}
		for _, g := range t.Devices {
			planned.DeviceIds = append(planned.DeviceIds, g.DeviceID)
		}
		tasks = append(tasks, planned)
	}
	return tasks
}

func placedRoleCount(job *scheduler.Job, p *scheduler.Placement, role int) int32 {
	if role < len(p.Counts) {
		return p.Counts[role]
	}
	return job.Roles[role].Count
}

// explainPendingJob returns a plan's explanation for a job that the plan did not place. more is the
// number of additional jobs ahead that the pass did not see.
func explainPendingJob(plan *scheduler.Plan, jobID string, more int) *pb.Explanation {
	reason, _ := plan.ExplainWithJobsAhead(jobID, more)
	x := pendingReasonToProto(reason)
	at, start := plan.QueuePosition(jobID)
	x.ExpectedStartMs, x.Position = start, int32(at+more)
	return x
}

// ExpectedEnd returns the time at which users should expect a running job to end, in Unix
// milliseconds, or 0 if that is unknown. The time follows from the job's own progress, from earlier
// runs of the same job or from the user's estimate, and is never after the job's time limit.
func (c *Controller) ExpectedEnd(jobID string) int64 {
	c.syncView()
	e := c.view.jobs[jobID]
	if e == nil || e.attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return 0
	}
	nowMS := c.wallClockMS()
	startMS := cmp.Or(e.attempt.RunningMs, e.attempt.PlacedMs)
	ageMS := e.job.RunMs + max(nowMS-startMS, 0)
	leftMS, known := e.progress.remainingMS(e.job.Epoch)
	if !known {
		totalMS := cmp.Or(c.ownRuns.medianLongerThan(e.job, ageMS), e.job.Spec.ExpectedMs)
		if totalMS <= ageMS {
			return 0
		}
		leftMS = totalMS - ageMS
	}
	if limit := e.job.Spec.TimeLimitMs; limit > 0 {
		return min(nowMS+leftMS, startMS+limit)
	}
	return nowMS + leftMS
}

// QueueViews returns every queue with its usage, including the usage of descendant queues. Parents
// precede children, and siblings are sorted by name.
func (c *Controller) QueueViews() []*pb.QueueView {
	c.syncView()
	s := c.schedulerSnapshot(nil)
	capacity := scheduler.TotalCapacity(s.Nodes)
	tree := fairshare.NewQueueTree(s.Queues, s.Past, capacity)
	for i := range s.Running {
		r := &s.Running[i]
		tree.AddAttempt(tree.LeafIndex(r.Queue), r.User, r.Demand())
	}
	pending := map[string]int32{}
	for name, n := range c.st.QueueCounts() {
		for ; name != ""; name = c.st.Queue(name).GetParent() {
			pending[name] += n.Pending
		}
	}
	var views []*pb.QueueView
	for q := range c.st.Queues() {
		leaf := tree.LeafIndex(q.Name)
		share, past := tree.CurrentAndPastShare(leaf)
		v := &pb.QueueView{Queue: q, Running: tree.RunningJobs(leaf), Pending: pending[q.Name], GpuMilli: tree.Allocated(leaf, "gpu"),
			CpuMilli: tree.Allocated(leaf, "cpu"), Share: share, FairShare: c.queueFairShare(q), PastUsage: past * c.usageWindowHours() * float64(capacity.Share) / 1000}
		for _, l := range q.Limits {
			v.Used = append(v.Used, &pb.QuotaLimit{Resource: l.Resource, Nominal: tree.Allocated(leaf, l.Resource)})
		}
		views = append(views, v)
	}
	slices.SortFunc(views, func(a, b *pb.QueueView) int { return compareQueuePaths(a.Queue.Name, b.Queue.Name) })
	return views
}

// compareQueuePaths orders queue names so that parents precede children and siblings are sorted by
// name.
func compareQueuePaths(a, b string) int {
	return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
}

// queueFairShare returns the fraction of the cluster that a queue is entitled to under full
// contention, based on the weights of the queue and its ancestors.
func (c *Controller) queueFairShare(q *pb.Queue) float64 {
	share := 1.0
	for q != nil {
		sum := 0.0
		for s := range c.st.Queues() {
			if s.Parent == q.Parent {
				sum += float64(max(1, s.Weight))
			}
		}
		share *= float64(max(1, q.Weight)) / cmp.Or(sum, 1)
		q = c.st.Queue(q.Parent)
	}
	return share
}
