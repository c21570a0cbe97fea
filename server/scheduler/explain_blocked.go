package scheduler

import (
	"fmt"
	"sync"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// explainBlock explains a job that is pending for a reason other than lack of capacity.
func (p *Plan) explainBlock(job *Job, b *blockReason) PendingReason {
	switch b.kind {
	case blockedByQuota:
		return p.explainQuota(job, b)
	case blockedByGroup:
		return PendingReason{Cause: CauseArray, Text: fmt.Sprintf("array limit reached: %s running", humanize.Plural(int64(b.count), "array job")),
			Remedy: "wait for a running array job to finish; array.parallel in the job file sets the limit"}
	case blockedByStrictOrder:
		return PendingReason{Cause: CauseBehind, Text: fmt.Sprintf("queued behind the blocked job %s, and backfill is disabled", b.behind),
			Remedy: "wait for that job to start; an operator can enable backfill with the setting scheduler.backfill"}
	case blockedByVictims:
		if b.count == 0 && job.Claim == nil { // the job has a claim on kept capacity
			return p.explainUnplaced(job)
		}
		return PendingReason{Cause: CauseVictims, Text: fmt.Sprintf("waiting for %s to stop", humanize.Plural(int64(b.count), "preempted job")),
			Remedy: "no action is needed; the freed capacity is reserved for this job"}
	case blockedByRepair:
		text := fmt.Sprintf("lost a node; %s still reserved while the job waits for a replacement node", humanize.AppendIsOrAre(humanize.Plural(int64(b.count), "task slot")))
		return PendingReason{Cause: CauseRepair, Text: text + " until " + humanize.TimeOfDay(b.atMS, p.nowMS),
			Remedy: "the job resumes as soon as a node is free; if no node is free in time, the job releases its resources and is requeued"}
	case blockedByWindow:
		return p.explainNamedReservation(b)
	}
	return p.explainUnplaced(job)
}

// explainNamedReservation explains a job that requests an advance reservation that does not exist
// or has not started.
func (p *Plan) explainNamedReservation(b *blockReason) PendingReason {
	if b.count == 0 {
		return PendingReason{Cause: CauseReserved, Text: "the requested " + b.behind + " does not exist or has ended",
			Remedy: "remove reservation from the job file to run on any node, or create the reservation with llmos reserve"}
	}
	return PendingReason{Cause: CauseReserved, Text: fmt.Sprintf("waiting for %s, which starts at %s", b.behind, humanize.TimeOfDay(b.atMS, p.nowMS)),
		Remedy: "no action is needed; the job may start earlier if you remove reservation from the job file"}
}

// explainReservedNodes explains a job that would fit if no nodes were closed by reserved windows.
func (p *Plan) explainReservedNodes(job *Job) (PendingReason, bool) {
	closed := map[int]bool{}
	var first *reservationWindow
	for _, k := range p.reservations {
		if k.window == nil || (k.window.Name == job.Reservation && !k.window.Maintenance) {
			continue
		}
		if first == nil {
			first = k.window
		}
		for _, node := range k.closedNodes {
			closed[int(node)] = true
		}
	}
	if first == nil {
		return PendingReason{}, false
	}
	r := p.capacityAfterPlan()
	for _, g := range r.taskGroupsWithCounts(job, minRoleCounts(job)) {
		fits := 0
		for node := range r.nodes {
			if !closed[node] {
				fits += int(r.tasksThatFit(node, &g.shape))
			}
		}
		if fits < g.count {
			what := "starts at " + humanize.TimeOfDay(first.StartMS, p.nowMS) + ", and the job might not finish by then"
			if first.StartMS <= p.nowMS {
				what = "occupies the required nodes until " + humanize.TimeOfDay(first.EndMS, p.nowMS)
			}
			return PendingReason{Cause: CauseReserved, Text: first.displayName() + " " + what,
				Remedy: "to use the nodes before a reservation starts, set a time_limit that expires before then"}, true
		}
	}
	return PendingReason{}, false
}

// explainQuota explains a job that a quota rejects. The text distinguishes a job that must wait for
// other jobs from a job that the quota can never admit.
func (p *Plan) explainQuota(job *Job, b *blockReason) PendingReason {
	r := PendingReason{Cause: CauseQuota}
	if r.Text, r.Remedy = explainQuotaNeverFits(p.snapshot.Queues, TotalCapacity(p.snapshot.Nodes), job.Queue, job.User, minDemand(job), job.NoPreempt); r.Text == "" {
		r.Text, r.Remedy = describeQuotaRejection(&b.verdict, minDemand(job))
	}
	return r
}

// CheckQuotaFeasible returns the reason why the job's queue could never admit the job, even at the
// minimum size. It returns the zero PendingReason if the queue could admit the job.
func CheckQuotaFeasible(job Job, queues []Queue) PendingReason {
	text, remedy := explainQuotaNeverFits(queues, fairshare.Demand{}, job.Queue, job.User, minDemand(&job), job.NoPreempt)
	return PendingReason{Text: text, Remedy: remedy}
}

// explainHeldForOthers explains a job that would fit if no capacity were reserved, held or claimed
// for others.
func (p *Plan) explainHeldForOthers(job *Job) (PendingReason, bool) {
	if reason, ok := p.explainReservedNodes(job); ok {
		return reason, true
	}
	for _, k := range p.reservations {
		if k.job == nil || k.job.ID == job.ID {
			continue
		}
		where := humanize.TruncatedList(p.reservedNodeNames(k), maxNamesShown)
		if k.startMS > 0 {
			return PendingReason{Cause: CauseBehind, Text: fmt.Sprintf("queued behind %s, which is expected to start at %s on %s", k.job.ID, humanize.TimeOfDay(k.startMS, p.nowMS), where),
				Remedy: "wait for that job to start, set a time_limit short enough for backfill, or raise this job's priority"}, true
		}
		return PendingReason{Cause: CauseBehind,
			Text:   fmt.Sprintf("queued behind the long-pending job %s, which has capacity reserved on %s", k.job.ID, where),
			Remedy: "wait for that job to start or for capacity on other nodes, or raise this job's priority"}, true
	}
	if p.claimedJobID != "" && p.claimedJobID != job.ID {
		return PendingReason{Cause: CauseBehind, ClaimedBy: p.claimedJobID,
			Text:   "the free capacity is reserved for " + p.claimedJobID + ", which is waiting for the rest of its resources",
			Remedy: "wait for more capacity to become free, or for the reserved capacity to be released"}, true
	}
	return PendingReason{}, false
}

// addTimingDetails adds to reason the expected start of job i, the nodes reserved for the job and
// the number of jobs ahead.
func (p *Plan) addTimingDetails(i, more int, reason PendingReason) PendingReason {
	job := &p.jobs[i]
	start := p.expectedStartMS(job.ID)
	if start > 0 && reason.Cause >= CauseCapacity && reason.Cause <= CauseNextPass {
		reason.Remedy += "; expected to start at about " + humanize.TimeOfDay(start, p.nowMS)
	}
	if recent := p.firstVictimUnderMinRun(job); recent != nil && (reason.Cause == CauseCapacity || reason.Cause == CauseFragmented) {
		reason.Remedy = fmt.Sprintf("the lower-priority job %s started recently and cannot be preempted until %s", recent.JobID,
			humanize.TimeOfDay(recent.StartedMS+p.policy.minRunMS(recent), p.nowMS))
	}
	for _, k := range p.reservations {
		if k.job == nil || k.job.ID != job.ID {
			continue
		}
		where := humanize.TruncatedList(p.reservedNodeNames(k), maxNamesShown)
		if k.startMS > 0 {
			reason.Details = append(reason.Details, fmt.Sprintf("%s %s reserved for this job from %s", where, humanize.IsOrAre(len(p.reservedNodeNames(k))), humanize.TimeOfDay(k.startMS, p.nowMS)))
		} else {
			reason.Details = append(reason.Details, "capacity on "+where+" is reserved for this job, because the job has been pending for a long time")
		}
	}
	if at := p.starvesAtMS[job.ID]; at > p.nowMS && reason.Cause >= CauseCapacity && reason.Cause <= CauseNextPass {
		reason.Details = append(reason.Details, "if the job is still pending at "+humanize.TimeOfDay(at, p.nowMS)+", it goes ahead of the other jobs of its priority")
	}
	ahead, same := more, 0
	for j := range p.jobs {
		if !p.placed[j] && p.visitOrder[j] < p.visitOrder[i] {
			ahead++
			if p.jobs[j].Queue == job.Queue {
				same++
			}
		}
	}
	switch {
	case ahead > 0 && same == ahead && job.Queue != "":
		reason.Details = append(reason.Details, fmt.Sprintf("queued behind %s in queue %s", humanize.Plural(int64(ahead), "job"), job.Queue))
	case ahead > 0:
		reason.Details = append(reason.Details, "queued behind "+humanize.Plural(int64(ahead), "job"))
	}
	return reason
}

// firstVictimUnderMinRun considers the lower-priority attempts that are protected from preemption
// only by the minimum run time. Of the attempts that have resources that job needs, it returns the
// attempt whose protection ends first, or nil if there is none.
func (p *Plan) firstVictimUnderMinRun(job *Job) (first *RunningAttempt) {
	var isHolder func(*RunningAttempt) bool // built on first use
	for i := range p.running {
		run := &p.running[i]
		may := run.StartedMS + p.policy.minRunMS(run)
		if p.policy.NoPreempt || run.NoPreempt || run.Ending || run.Priority >= job.Priority || may <= p.nowMS {
			continue
		}
		if first != nil && may >= first.StartedMS+p.policy.minRunMS(first) {
			continue
		}
		if isHolder == nil {
			isHolder = p.newHolderFilter(job)
		}
		if isHolder(run) {
			first = run
		}
	}
	return first
}

// Start times are estimated for at most maxStartEstimates pending jobs, among the first
// maxJobsForEstimates jobs in scheduling order.
const maxStartEstimates, maxJobsForEstimates = 32, 4096

// startEstimates holds the times at which pending jobs would start under conservative backfill. The
// estimates are computed on first use.
type startEstimates struct {
	once   sync.Once
	starts map[string]int64 // Unix milliseconds, by job ID
}

// expectedStartMS returns the job's expected start time based on predicted run times, or 0 if the
// start is unknown.
func (p *Plan) expectedStartMS(jobID string) int64 {
	p.estimates.once.Do(func() {
		policy := p.policy
		policy.Backfill, policy.MaxReservations = BackfillConservative, maxStartEstimates
		policy.NoPreempt, policy.MaxHolds = true, -1
		p.estimates.starts = map[string]int64{}
		s := p.snapshot
		s.Pending = nil
		for i := range p.jobs {
			if p.visitOrder[i] <= maxJobsForEstimates {
				s.Pending = append(s.Pending, p.jobs[i])
			}
		}
		for _, w := range Schedule(s, policy).Pending {
			if w.StartMS > 0 {
				p.estimates.starts[w.JobID] = w.StartMS
			}
		}
		for i := range p.Pending {
			if w := &p.Pending[i]; w.StartMS > 0 {
				p.estimates.starts[w.JobID] = w.StartMS
			}
		}
	})
	return p.estimates.starts[jobID]
}
