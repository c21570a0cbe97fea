package scheduler

import (
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// This file explains why a job is pending although its queue's quota covers it.

// protectionRule is a rule that keeps a job within its quota from preempting an attempt. The rules
// are listed in the order in which they are reported.
type protectionRule int

const (
	protectedByPolicy protectionRule = iota
	protectedByJobFile
	protectedByMinRun
	protectedByNodeShare
	protectedByTree
	protectedByOwnQuota
	notProtected
)

// protectedJobs holds the attempts that one rule protects.
type protectedJobs struct {
	ids     []string
	untilMS int64            // the latest end of a minimum run time
	levels  fairshare.Levels // the queues whose quotas would have to cover the job
}

// withProtectedJobs adds to reason the attempts that keep job i from its quota, and the rule that
// protects each attempt.
func (p *Plan) withProtectedJobs(i int, reason PendingReason) PendingReason {
	switch reason.Cause {
	case CauseCapacity, CauseFragmented, CauseCPU, CauseMemory, CauseConstraint:
	default:
		if p.blocks[i].verdict.Cause != fairshare.CauseLent {
			return reason
		}
	}
	if !slices.ContainsFunc(p.snapshot.Queues, func(q Queue) bool { return len(q.Limits) > 0 }) {
		return reason
	}
	sp, job := p.passForExplaining(), p.jobs[i].fixedAtSizeStep(0)
	if sp.guaranteedLevels(job) == 0 {
		return reason
	}
	key := sp.searchKeyOf(job)
	details, known := p.explained.protections[key]
	if !known {
		search := sp.newPreemptor(job).newSearch(job, job)
		details = search.describeProtections()
		p.explained.protections[key] = details
	}
	if len(details) > 0 {
		reason.Remedy = details[0]
		reason.Details = slices.Concat(details[1:], reason.Details)
	}
	return reason
}

// passForExplaining returns a pass that is never run. Its queues are charged for the running
// attempts and for the plan's placements. The caller must hold p.explained.mu.
func (p *Plan) passForExplaining() *schedulingPass {
	if p.explained.pass == nil {
		snapshot := p.snapshot
		sp := newSchedulingPass(&snapshot, newPassResources(snapshot, p.policy, nil, p.capacityAfterPlan(), &usageCache{}))
		for _, placed := range p.Placements {
			job := &p.jobs[p.jobIndex(placed.JobID)]
			sp.order.tree.AddAttempt(sp.order.tree.LeafIndex(job.Queue), job.User, job.Demand(placed.Counts))
		}
		p.explained.pass, p.explained.protections = sp, map[searchKey][]string{}
	}
	return p.explained.pass
}

// describeProtections returns one sentence for each rule that protects an attempt in the job's way.
func (s *preemptionSearch) describeProtections() (details []string) {
	s.applyConstraints()
	var byRule [notProtected + 1]protectedJobs
	for at := range s.snapshot.Running {
		run, leaf := &s.snapshot.Running[at], s.attemptLeaf(at)
		if run.Ending || leaf == s.leaf || !s.isInTheWay(at) {
			continue
		}
		jobs := &byRule[s.protectionOf(at)]
		jobs.ids = append(jobs.ids, run.JobID)
		jobs.untilMS = max(jobs.untilMS, run.StartedMS+s.policy.minRunMS(run))
		jobs.levels |= s.order.tree.ReclaimLevel(s.leaf, leaf)
	}
	queue := s.order.tree.QueueName(s.leaf, s.guaranteedAt)
	for rule := range notProtected {
		if jobs := &byRule[rule]; len(jobs.ids) > 0 {
			names := humanize.TruncatedList(jobs.ids, maxNamesShown)
			details = append(details, fmt.Sprintf("queue %s cannot reclaim its quota from %s: %s", queue, names, s.describeRule(rule, jobs)))
		}
	}
	return details
}

// isInTheWay reports whether an attempt holds devices, CPU or memory that the job lacks.
func (s *preemptionSearch) isInTheWay(at int) bool {
	return slices.ContainsFunc(s.attemptResources(at), func(k nodeResources) bool {
		free, task := &s.current.free.nodes[k.node], &s.largestShape
		tasks := int64(s.job.taskCount())
		if task.gpus > 0 {
			tasks = min(tasks, int64((free.endDevice-free.firstDevice)/task.gpus))
		}
		lacksHost := tasks*task.cpu > free.cpu || tasks*task.memory > free.memory
		return s.couldHostTask(k.node) && (lacksHost || task.gpus > 0 && len(k.devices) > 0)
	})
}

func (s *preemptionSearch) protectionOf(at int) protectionRule {
	run := &s.snapshot.Running[at]
	v := preemptionVictim{run: at, leaf: s.attemptLeaf(at)}
	v.reclaimAt = s.order.tree.ReclaimLevel(s.leaf, v.leaf)
	isNew := s.snapshot.NowMS-run.StartedMS < s.policy.minRunMS(run)
	isPreemptible := !isNew && !run.NoPreempt && !s.policy.NoPreempt
	switch {
	case s.isFullyOwned(at) && (isPreemptible || !s.guarantees.AllowsLosses(s.leaf, []fairshare.Loss{s.lossOf(&v)})):
		return protectedByOwnQuota
	case s.guaranteedAt&v.reclaimAt == 0:
		return protectedByTree
	case s.policy.NoPreempt:
		return protectedByPolicy
	case run.NoPreempt:
		return protectedByJobFile
	case isNew:
		return protectedByMinRun
	case s.reclaimLevel(v.leaf) == 0 || s.guarantees.Protects(fairshare.Portion{Attempt: at}, s.leaf, fairshare.AllLevels):
		return protectedByOwnQuota
	}
	s.setFreedResources(&v)
	sameHost := func(a, b nodeResources) bool { return a.cpu == b.cpu && a.memory == b.memory }
	if !slices.EqualFunc(v.frees, s.attemptResources(at), sameHost) {
		return protectedByNodeShare
	}
	return notProtected
}

func (s *preemptionSearch) describeRule(rule protectionRule, jobs *protectedJobs) string {
	switch rule {
	case protectedByPolicy:
		return "the setting scheduler.preemption is off"
	case protectedByJobFile:
		return "a job with preemptible: false is never preempted"
	case protectedByMinRun:
		return "min_run prevents a preemption until " + humanize.TimeOfDay(jobs.untilMS, s.snapshot.NowMS)
	case protectedByNodeShare:
		return "a GPU quota includes only the GPUs' share of a node's CPUs and memory, and this job requests more"
	case protectedByTree:
		return "queue " + s.order.tree.QueueName(s.leaf, jobs.levels) + " has no unused quota that covers this job"
	}
	return "another queue would fall below its own quota"
}
