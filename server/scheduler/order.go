package scheduler

import (
	"cmp"
	"slices"
	"strings"

	"llmos/server/scheduler/fairshare"
)

// jobIterator yields pending jobs in scheduling order: by priority and nice value, then by fair share
// over the queue tree, then by submission. Under OrderIndex, Job.Index replaces fair share, and the caller
// includes past usage in the index.
//
// The order is computed one job at a time, because each placement changes the shares.
type jobIterator struct {
	jobs      []Job // sorted by sortPendingJobs
	policy    Policy
	tree      *fairshare.QueueTree // nil if there are no queues
	leaf      []int                // leaf index in tree, by job; nil without a tree
	fairOrder *fairshare.JobOrder
	next      int
}

// newJobIterator returns an iterator over jobs, which must be sorted by sortPendingJobs. tree may
// be nil.
func newJobIterator(jobs []Job, policy Policy, tree *fairshare.QueueTree, demand func(*Job) fairshare.Demand) *jobIterator {
	q := &jobIterator{jobs: jobs, policy: policy, tree: tree}
	if tree == nil {
		return q
	}
	q.leaf = make([]int, len(jobs))
	for i := range jobs {
		q.leaf[i] = tree.LeafIndex(jobs[i].Queue)
	}
	if policy.Order == OrderFair {
		items := make([]fairshare.PendingJob, len(jobs))
		for i := range jobs {
			items[i] = fairshare.PendingJob{Leaf: q.leaf[i], User: jobs[i].User, Priority: jobs[i].Priority, Nice: max(0, jobs[i].Nice), Demand: demand(&jobs[i])}
		}
		q.fairOrder = tree.NewJobOrder(items)
	}
	return q
}

// pop returns the index of the next job. ok is false if no jobs remain.
func (j *jobIterator) pop() (i int, ok bool) {
	if j.fairOrder != nil {
		return j.fairOrder.Next()
	}
	j.next++
	return j.next - 1, j.next <= len(j.jobs)
}

// checkQuota checks whether quotas admit job i with demand d. If claimed is true, the rule that a
// non-preemptible job must stay within its queue's guarantee is skipped, because that rule was
// checked when the claim was made.
func (j *jobIterator) checkQuota(i int, d fairshare.Demand, claimed bool) fairshare.QuotaDecision {
	if j.tree == nil {
		return fairshare.QuotaDecision{OK: true}
	}
	return j.tree.CheckQuota(j.leaf[i], j.jobs[i].User, d, j.jobs[i].NoPreempt && !claimed)
}

// recordPlacement charges demand d to the queue of job i, which must have the priority of the job
// that pop returned last, if any.
func (j *jobIterator) recordPlacement(i int, d fairshare.Demand) {
	switch {
	case j.fairOrder != nil:
		j.fairOrder.RecordPlacement(i, d)
	case j.tree != nil:
		j.tree.AddAttempt(j.leaf[i], j.jobs[i].User, d)
	}
}

// urgentSlackMS is the slack below which a job with a deadline goes before other jobs of equal
// priority. With queues, the job overtakes only jobs of the same user.
const urgentSlackMS = 600_000

// urgentStartDeadline returns the latest time at which the job can start and still meet its
// deadline. It returns unknownTime if the job has no deadline, has missed the deadline or has more
// than urgentSlackMS of slack.
func urgentStartDeadline(j *Job, nowMS int64) int64 {
	if j.DeadlineMS <= nowMS {
		return unknownTime
	}
	if latest := j.DeadlineMS - max(j.Q90, 0); latest <= nowMS+urgentSlackMS {
		return latest
	}
	return unknownTime
}

// sortPendingJobs returns the jobs sorted by priority, urgent deadline, index (under OrderIndex)
// and submission. The order is total, so equal snapshots produce equal plans. The input is not
// modified.
func sortPendingJobs(jobs []Job, policy Policy, nowMS int64) []Job {
	rank := comparePriorityThenSubmit
	if policy.Order == OrderIndex {
		rank = comparePriorityThenIndex
	}
	for i := range jobs {
		if jobs[i].DeadlineMS > 0 {
			usual := rank
			rank = func(a, b *Job) int {
				return cmp.Or(comparePriority(a, b), cmp.Compare(urgentStartDeadline(a, nowMS), urgentStartDeadline(b, nowMS)), usual(a, b))
			}
			break
		}
	}
	sorted := true
	for i := 1; i < len(jobs) && sorted; i++ {
		sorted = rank(&jobs[i-1], &jobs[i]) <= 0
	}
	if sorted {
		return jobs
	}
	at := make([]*Job, len(jobs)) // sort pointers, because Job is large
	for i := range jobs {
		at[i] = &jobs[i]
	}
	slices.SortFunc(at, rank)
	ordered := make([]Job, len(jobs))
	for i := range at {
		ordered[i] = *at[i]
	}
	return ordered
}

// comparePriority orders jobs by descending priority, then by ascending nice value. A negative nice
// value counts as 0, so that no user can overtake other users with it.
func comparePriority(a, b *Job) int {
	if a.Priority != b.Priority {
		return cmp.Compare(b.Priority, a.Priority)
	}
	return cmp.Compare(max(0, a.Nice), max(0, b.Nice))
}

func comparePriorityThenSubmit(a, b *Job) int {
	if order := comparePriority(a, b); order != 0 {
		return order
	}
	if a.Submit != b.Submit {
		return cmp.Compare(a.Submit, b.Submit)
	}
	return cmp.Or(cmp.Compare(a.Ordinal, b.Ordinal), strings.Compare(a.ID, b.ID))
}

// comparePriorityThenIndex orders jobs by descending priority, then by ascending Job.Index, then by
// submission.
func comparePriorityThenIndex(a, b *Job) int {
	return cmp.Or(comparePriority(a, b), cmp.Compare(a.Index, b.Index), comparePriorityThenSubmit(a, b))
}
