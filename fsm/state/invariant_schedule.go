package state

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

func checkClaims(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		claim := j.Claim
		if claim == nil {
			continue
		}
		newest := c.s.Attempt(j.Id, j.Epoch).GetState()
		if IsJobFinished(j.State) || IsParentJob(j) || newest == pb.AttemptState_ATTEMPT_STATE_LIVE {
			c.fail("job %s has a capacity claim, but the job is %s and its attempt is %s", j.Id, EnumText(j.State), EnumText(newest))
		}
		if claim.UntilMs <= 0 || claim.Kind < pb.ClaimKind_CLAIM_KIND_REPAIR || claim.Kind > pb.ClaimKind_CLAIM_KIND_RESIZE {
			c.fail("the capacity claim of job %s has an invalid kind (%d) or expiry time (%d)", j.Id, claim.Kind, claim.UntilMs)
		}
		for _, slot := range claim.Slots {
			if c.s.Node(slot.GetNodeId()) == nil {
				c.fail("the capacity claim of job %s refers to node %q, which does not exist", j.Id, slot.GetNodeId())
			}
		}
	}
}

func checkQueues(c *invariantChecker) {
	inner := map[string]bool{}
	for q := range c.s.Queues() {
		if q.Parent != QueueParent(q.Name) || q.Parent != "" && c.s.Queue(q.Parent) == nil {
			c.fail("queue %s has the parent %q, which is missing or does not match the queue's name", q.Name, q.Parent)
		}
		if q.Weight < 1 {
			c.fail("queue %s has the invalid weight %d", q.Name, q.Weight)
		}
		inner[q.Parent] = true
		for _, l := range q.Limits {
			guaranteed := int64(0)
			for child := range c.s.queues.recordsWithPrefix([]byte(q.Name + QueueSeparator)) {
				if child.Parent == q.Name {
					guaranteed = SaturatingAdd(guaranteed, guaranteedQuota(c.s, child, l.Resource))
				}
			}
			if l.Nominal < 0 || guaranteed > l.Nominal {
				c.fail("queue %s has a quota of %d for %s, but its child queues total %d", q.Name, l.Nominal, l.Resource, guaranteed)
			}
		}
	}
	if inner[DefaultQueue] {
		c.fail("queue %s must not have child queues", DefaultQueue)
	}
	if c.s.Cluster() != nil && c.s.Queue(DefaultQueue) == nil {
		c.fail("there is no queue %s", DefaultQueue)
	}
	for queue := range c.s.QueueCounts() {
		if inner[queue] || queue != DefaultQueue && c.s.Queue(queue) == nil {
			c.fail("queue %s has unfinished jobs but is not an existing leaf queue", queue)
		}
	}
}

// guaranteedQuota returns a queue's nominal quota for a resource. If the queue sets no such quota,
// the result is the sum over its children.
func guaranteedQuota(s *State, q *pb.Queue, resource string) (n int64) {
	for _, l := range q.Limits {
		if l.Resource == resource {
			return l.Nominal
		}
	}
	for child := range s.queues.recordsWithPrefix([]byte(q.Name + QueueSeparator)) {
		if child.Parent == q.Name {
			n = SaturatingAdd(n, guaranteedQuota(s, child, resource))
		}
	}
	return n
}

func checkBlockedJobs(c *invariantChecker) {
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		if len(j.BlockedBy) > 0 && j.State != pb.JobState_JOB_STATE_PENDING {
			c.fail("job %s is %s but is blocked by %v", j.Id, EnumText(j.State), j.BlockedBy)
		}
		for i, id := range j.BlockedBy {
			named := j.Spec.GetSingleton() || slices.ContainsFunc(j.Spec.GetAfter(), func(d *pb.Dependency) bool { return DependencyMatches(j, d, id) })
			if !named || c.s.Job(id) == nil || slices.Contains(j.BlockedBy[:i], id) {
				c.fail("job %s is blocked by job %q, which is missing, listed twice or not a dependency", j.Id, id)
			}
		}
	}
}

func checkChildJobs(c *invariantChecker) {
	type counts struct{ all, unfinished, failed int32 }
	found := map[string]counts{}
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		if j.Parent == "" {
			continue
		}
		parent := c.s.Job(j.Parent)
		if parent == nil || !IsParentJob(parent) || IsParentJob(j) {
			c.fail("job %s has the parent %q, which cannot have this child job", j.Id, j.Parent)
			continue
		}
		n := found[j.Parent]
		n.all++
		if !IsJobFinished(j.State) {
			n.unfinished++
		} else if j.State != pb.JobState_JOB_STATE_SUCCEEDED {
			n.failed++
		}
		found[j.Parent] = n
	}
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		n := found[j.Id]
		if !IsParentJob(j) {
			if j.Copies != 0 || j.CopiesUnfinished != 0 {
				c.fail("job %s is not a parent job but counts %d child jobs", j.Id, j.Copies)
			}
			continue
		}
		if j.CopiesStarted > j.Copies {
			c.fail("job %s counts %d started child jobs, but has only %d", j.Id, j.CopiesStarted, j.Copies)
		}
		if j.CopiesUnfinished != n.unfinished || j.CopiesFailed < n.failed || j.Copies < n.all {
			c.fail("job %s counts %d child jobs (%d unfinished, %d failed), but the state has %d (%d unfinished, %d failed)", j.Id, j.Copies, j.CopiesUnfinished,
				j.CopiesFailed, n.all, n.unfinished, n.failed)
		}
		if array := j.Spec.GetArray(); array != nil && !IsJobFinished(j.State) && (j.Copies != array.Count || n.all != j.Copies || n.failed != j.CopiesFailed || n.unfinished == 0) {
			c.fail("job array %s of size %d is %s, but the state has %d array jobs, %d of them unfinished", j.Id, array.Count, EnumText(j.State), n.all, n.unfinished)
		}
		if j.Epoch != 0 || j.Spec.GetCron() == nil && IsJobFinished(j.State) && n.unfinished > 0 {
			c.fail("parent job %s is %s but has %d unfinished child jobs and epoch %d", j.Id, EnumText(j.State), n.unfinished, j.Epoch)
		}
	}
}

func checkReservations(c *invariantChecker) {
	for r := range c.s.Reservations() {
		if r.StartMs <= 0 || r.EndMs <= r.StartMs || r.Nodes < 0 || r.Gpus < 0 {
			c.fail("reservation %s has an invalid size (%d nodes, %d GPUs) or time range (%d to %d)", r.Name, r.Nodes, r.Gpus, r.StartMs, r.EndMs)
		}
		if len(r.NodeIds) == 0 && r.Nodes == 0 && r.Gpus == 0 {
			c.fail("reservation %s reserves no nodes or GPUs", r.Name)
		}
		for i, id := range r.NodeIds {
			if c.s.Node(id) == nil || slices.Contains(r.NodeIds[:i], id) {
				c.fail("reservation %s refers to node %q, which does not exist or is listed twice", r.Name, id)
			}
		}
	}
}

func checkUsage(c *invariantChecker) {
	for u := range c.s.usage.recordsWithPrefix(nil) {
		if u.Day < 0 || u.GpuMilliMs < 0 || u.CpuMilliMs < 0 || u.Jobs < 0 || u.Requests < 0 || u.PromptTokens < 0 || u.CompletionTokens < 0 || u.Day > c.s.timeMS/DayMS {
			c.fail("invalid usage record for day %d and user %q: GPU time %d, CPU time %d, queue %s, %d jobs", u.Day, u.User, u.GpuMilliMs, u.CpuMilliMs, u.Queue, u.Jobs)
		}
		if u.GpuUsedMilliMs < 0 || u.GpuUsedMilliMs > u.GpuMeasuredMilliMs || u.Waits < 0 || u.WaitMs < 0 {
			c.fail("invalid usage record for day %d and user %q: used GPU time %d of %d, %d waits of %d ms", u.Day, u.User, u.GpuUsedMilliMs, u.GpuMeasuredMilliMs, u.Waits, u.WaitMs)
		}
	}
	for j := range c.s.jobs.recordsWithPrefix(nil) {
		if j.GpuMilliMs < 0 || j.RunMs < 0 || j.Preemptions < 0 || j.Resizes < 0 || max(j.ReadyMs, j.FiredMs) > c.s.timeMS {
			c.fail("job %s has invalid usage: GPU time %d, run time %d ms, ready time %d", j.Id, j.GpuMilliMs, j.RunMs, j.ReadyMs)
		}
		if len(j.Avoid) > MaxAvoidedNodes {
			c.fail("job %s avoids too many nodes (%d)", j.Id, len(j.Avoid))
		}
	}
}
