package controller

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/scheduler/elastic"
	"llmos/server/schedulerinput"
)

// elasticSizingState records when the desired sizes of elastic jobs were last computed.
type elasticSizingState struct {
	computedAt time.Duration
	valid      bool
}

// elasticInterval returns the interval at which elastic job sizes are recomputed, or 0 if resizing
// is disabled.
func (c *Controller) elasticInterval() time.Duration {
	switch ms := c.st.SchedulerConfig().GetElasticEveryMs(); {
	case ms < 0:
		return 0
	case ms > 0:
		return time.Duration(ms) * time.Millisecond
	}
	return defaultElasticInterval
}

// desiredElasticSizes returns the target sizes of elastic jobs for a scheduling pass. The scheduler
// starts a pending job at its target size and resizes a running job. Between evaluations the result
// is nil, so no job is resized.
func (c *Controller) desiredElasticSizes(s *scheduler.Snapshot) []scheduler.DesiredSize {
	every := c.elasticInterval()
	z := &c.sizing
	if every == 0 || (z.valid && c.now-z.computedAt < every) {
		return nil
	}
	z.computedAt, z.valid = c.now, true
	measured, others := c.partitionElasticJobs(s.Pending)
	if len(measured) > 0 {
		others = append(others, c.computeElasticSizes(s, measured)...)
	}
	return others
}

// constrainGrowth applies the node constraints of pending jobs to the running elastic jobs of s.
func (c *Controller) constrainGrowth(s *scheduler.Snapshot) {
	for i := range s.Running {
		run := &s.Running[i]
		if run.Job == nil || len(run.Elastic) == 0 {
			continue
		}
		record := c.st.Job(run.JobID)
		job := c.guard.ConstrainJob(c.st, *run.Job, record.Spec, access.JobLimit(record), state.FindImageRecord(c.st.Job, record).Images())
		c.hookExclusions.constrain(c.st, record, &job, s.NowMS)
		c.excludeOldAgents(record, &job)
		run.Job = &schedulerinput.WithReachabilityConstraints([]scheduler.Job{job}, s.Nodes)[0]
	}
}

// elasticEntry is an elastic job with throughput measurements. role is the index of its elastic
// role, which uses GPUs.
type elasticEntry struct {
	entry *jobEntry
	role  int
}

// partitionElasticJobs splits the elastic jobs into GPU jobs with throughput measurements and all
// remaining jobs. The remaining jobs get their maximum size as the target.
func (c *Controller) partitionElasticJobs(pending []scheduler.Job) (measured []elasticEntry, largest []scheduler.DesiredSize) {
	classify := func(e *jobEntry) {
		roles := e.job.GetSpec().GetRoles()
		role := slices.IndexFunc(roles, func(r *pb.RoleSpec) bool { return r.CountMin > 0 && r.CountMin < r.Count })
		if role < 0 {
			return
		}
		if len(e.profile.Observations) > 0 && roles[role].GetResources().GetGpus() > 0 {
			measured = append(measured, elasticEntry{e, role})
			return
		}
		desired := scheduler.DesiredSize{JobID: e.job.Id}
		for _, r := range roles {
			desired.Counts = append(desired.Counts, r.Count)
		}
		largest = append(largest, desired)
	}
	for i := range pending {
		if e := c.view.jobs[pending[i].ID]; e != nil {
			classify(e)
		}
	}
	for _, e := range c.view.running {
		classify(e)
	}
	return measured, largest
}

// computeElasticSizes returns the changed target sizes from elastic.AllocateGPUs. The capacity to
// divide is the free GPUs plus the GPUs that the given jobs already hold. A quota can raise a target.
func (c *Controller) computeElasticSizes(s *scheduler.Snapshot, entries []elasticEntry) []scheduler.DesiredSize {
	held := map[string]int{} // GPU counts by node ID
	jobs := make([]elastic.Job, 0, len(entries))
	nowMS := c.wallClockMS()
	capacity := freeGPUsByNode(s.Nodes)
	for _, en := range entries {
		j := c.buildElasticJob(en, nowMS)
		for _, part := range j.Held {
			held[part.Node] += part.GPUs
		}
		jobs = append(jobs, j)
	}
	for i := range capacity {
		capacity[i].GPUs += held[capacity[i].ID]
	}
	per := elastic.MaxGPUsPerNode(capacity)
	for i := range jobs {
		jobs[i].Curve = elastic.NewSpeedCurve(&entries[i].entry.profile, jobs[i].Limits, per, len(capacity))
	}
	guaranteed := c.guaranteedElasticGPUs(s, entries, jobs)
	var desiredSizes []scheduler.DesiredSize
	for i, a := range elastic.AllocateGPUs(jobs, capacity, elastic.DefaultPolicy()) {
		gpus := 0
		for _, p := range a.Parts {
			gpus += p.GPUs
		}
		if guaranteed[i] > gpus {
			gpus = guaranteed[i]
		} else if !a.Changed || gpus == 0 {
			continue
		}
		entries[i].entry.rescued = a.Rescued
		spec, role := entries[i].entry.job.GetSpec(), entries[i].role
		desired := scheduler.DesiredSize{JobID: a.JobID}
		for _, r := range spec.Roles {
			desired.Counts = append(desired.Counts, r.Count)
		}
		r := spec.Roles[role]
		desired.Counts[role] = min(r.Count, max(r.CountMin, int32(gpus)/r.GetResources().GetGpus()))
		desiredSizes = append(desiredSizes, desired)
	}
	return desiredSizes
}

// freeGPUsByNode returns the number of free whole GPUs on each ready, undrained node.
func freeGPUsByNode(nodes []scheduler.Node) []elastic.Node {
	var capacity []elastic.Node
	for i := range nodes {
		n := &nodes[i]
		if n.Status != scheduler.NodeReady || n.Drained || len(n.Devices) == 0 {
			continue
		}
		free := 0
		for j := range n.Devices {
			if d := &n.Devices[j]; d.Available && d.ShareFree == wholeDeviceShare && d.Profile == "" {
				free++
			}
		}
		capacity = append(capacity, elastic.Node{ID: n.ID, GPUs: free})
	}
	return capacity
}

// wholeDeviceShare is the free share of a completely unallocated device, in thousandths.
const wholeDeviceShare = 1000

func (c *Controller) buildElasticJob(en elasticEntry, nowMS int64) elastic.Job {
	job, spec := en.entry.job, en.entry.job.GetSpec()
	role := spec.Roles[en.role]
	perUnit := int(role.GetResources().GetGpus())
	j := elastic.Job{ID: job.Id, RemainingSteps: -1, Rescued: en.entry.rescued, SinceS: float64(nowMS-job.ReadyMs) / 1000,
		Limits:   elastic.FixedBatchLimits(perUnit*int(role.CountMin), perUnit*int(role.Count)),
		RestartS: float64(cmp.Or(spec.RestartMs, c.schedulerPolicy().RestartMS, scheduler.DefaultRestartMS)) / 1000}
	for _, o := range en.entry.profile.Observations {
		j.PeakGPUs = max(j.PeakGPUs, o.GPUs)
	}
	j.DoneSteps = float64(en.entry.progress.done)
	if h := &en.entry.progress; h.total > 0 {
		j.RemainingSteps = float64(max(0, h.total-h.done))
	}
	if en.entry.attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return j
	}
	r := c.runningAttemptAt(en.entry, nowMS)
	for i := range r.Slots {
		if gpus := len(r.Slots[i].Devices); gpus > 0 {
			if at := slices.IndexFunc(j.Held, func(p elastic.NodeGPUs) bool { return p.Node == r.Slots[i].NodeID }); at >= 0 {
				j.Held[at].GPUs += gpus
			} else {
				j.Held = append(j.Held, elastic.NodeGPUs{Node: r.Slots[i].NodeID, GPUs: gpus})
			}
		}
	}
	j.SinceS = float64(nowMS-r.StartedMS) / 1000
	return j
}

// minStepsPerMeasurement is the minimum number of training steps averaged into one step-time
// measurement.
const minStepsPerMeasurement = 10

// recordStepTime adds an attempt's recent mean step time, with its node and GPU counts, to the
// job's throughput profile.
func (c *Controller) recordStepTime(e *jobEntry) {
	h := &e.progress
	if h.done-h.profiledStep < minStepsPerMeasurement || h.lastStepMS <= h.profiledMS || e.running == nil {
		return
	}
	if h.profiledStep > 0 {
		nodes, gpus := map[string]bool{}, 0
		for i := range e.running.Slots {
			if n := len(e.running.Slots[i].Devices); n > 0 {
				nodes[e.running.Slots[i].NodeID] = true
				gpus += n
			}
		}
		if gpus > 0 {
			step := float64(h.lastStepMS-h.profiledMS) / 1000 / float64(h.done-h.profiledStep)
			e.profile = e.profile.Observe(elastic.FixedBatchObservation(len(nodes), gpus, step))
		}
	}
	h.profiledStep, h.profiledMS = h.done, h.lastStepMS
}
