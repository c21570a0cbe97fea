package fairshare

// RejectCause is the reason why a queue does not admit a job.
type RejectCause int

// The causes of a rejection. CauseNone means that the job is admitted.
const (
	CauseNone        RejectCause = iota
	CauseQuota                   // the queue or an ancestor would exceed its quota plus borrowing limit
	CauseLent                    // the queue has unused quota, but other queues have borrowed that quota
	CauseGuarantee               // the job is not preemptible, so it cannot borrow
	CauseRunning                 // the queue has reached its limit of running jobs
	CauseUserRunning             // the user has reached the limit of running jobs
	CauseUserShare               // the user would exceed the per-user device limit
)

// QuotaDecision is the result of QueueTree.CheckQuota.
type QuotaDecision struct {
	OK              bool
	Cause           RejectCause
	Queue           string // the rejecting queue; empty for the cluster as a whole
	Resource        string // the exhausted resource; empty for a job count limit
	Used            int64  // current usage, in the resource's unit or in jobs
	Limit           int64  // maximum usage, in the same unit
	Requested       int64  // the job's request; 0 for a job count limit
	WithinGuarantee bool   // with the job, the queue or an ancestor would be within its guarantee
}

// CheckQuota checks whether the limits of leaf and all its ancestors admit one more job with demand
// d. WithinGuarantee is set whether or not the job is admitted.
func (t *QueueTree) CheckQuota(leaf int, user string, d Demand, noPreempt bool) QuotaDecision {
	v := t.resourceVector(d)
	verdict := t.checkJobAndUserLimits(leaf, user, v)
	if verdict.Cause == CauseNone {
		verdict = t.checkResourceLimits(leaf, v, noPreempt)
	}
	verdict.OK = verdict.Cause == CauseNone
	verdict.WithinGuarantee = t.isWithinAnyGuarantee(leaf, v)
	return verdict
}

// checkJobAndUserLimits checks the limits on running jobs and the per-user device limit.
func (t *QueueTree) checkJobAndUserLimits(leaf int, user string, v []int64) QuotaDecision {
	for at := leaf; at != 0; at = t.nodes[at].parent {
		n := &t.nodes[at]
		if limit := n.queue.MaxRunning; limit > 0 && n.running >= limit {
			return QuotaDecision{Cause: CauseRunning, Queue: n.name, Used: int64(n.running), Limit: int64(limit)}
		}
	}
	for at := leaf; at != 0; at = t.nodes[at].parent {
		bounds := &t.nodes[at].queue
		if bounds.MaxUserRunning == 0 && bounds.MaxUserShare == 0 {
			continue
		}
		running, share := t.userUsage(at, user)
		if limit := bounds.MaxUserRunning; limit > 0 && running >= limit {
			return QuotaDecision{Cause: CauseUserRunning, Queue: bounds.Name, Used: int64(running), Limit: int64(limit)}
		}
		if limit := bounds.MaxUserShare; limit > 0 && v[resourceGPU] > 0 && share+v[resourceGPU] > limit {
			return QuotaDecision{Cause: CauseUserShare, Queue: bounds.Name, Resource: "gpu", Used: share, Limit: limit, Requested: v[resourceGPU]}
		}
	}
	return QuotaDecision{}
}

// userUsage returns a user's running jobs and device share in the queue at and its descendants.
func (t *QueueTree) userUsage(at int, user string) (running int32, share int64) {
	if u, known := t.users[userKey{at, user}]; known {
		running, share = t.nodes[u].running, t.nodes[u].used[resourceGPU]
	}
	for _, child := range t.nodes[at].children {
		childRunning, childShare := t.userUsage(child, user)
		running, share = running+childRunning, share+childShare
	}
	return running, share
}

// checkResourceLimits checks the resource quotas from leaf to the root. A parent counts each
// child's usage or the quota that the child never lends, whichever is greater. The demand is
// therefore added in full at the leaf, but at ancestors only to the extent that it exceeds the
// unlent quota.
func (t *QueueTree) checkResourceLimits(leaf int, v []int64, noPreempt bool) QuotaDecision {
	for r, d := range v {
		if d == 0 {
			continue
		}
		delta := d
		for at := leaf; ; at = t.nodes[at].parent {
			n := &t.nodes[at]
			held := n.counted[r]
			if n.limited[r] {
				if held+delta > n.cap[r] && (at != 0 || t.isBlockedByLendingLimit(r, held+delta, d)) {
					cause := CauseQuota
					if at != leaf && t.isWithinNominal(leaf, v) {
						cause = CauseLent
					}
					return QuotaDecision{Cause: cause, Queue: n.name, Resource: t.resources[r], Used: n.used[r], Limit: n.cap[r], Requested: d}
				}
				if noPreempt && at != 0 && n.used[r]+d > n.nominal[r] {
					return QuotaDecision{Cause: CauseGuarantee, Queue: n.name, Resource: t.resources[r], Used: n.used[r], Limit: n.nominal[r], Requested: d}
				}
			}
			if at == 0 {
				break
			}
			delta = max(held+delta, n.reserved[r]) - max(held, n.reserved[r])
		}
	}
	return QuotaDecision{}
}

// isBlockedByLendingLimit reports whether the root would exceed its capacity of resource r only
// because of quota that queues never lend. counted is the root's total including demand d.
//
// A cluster that is simply full is not a quota rejection, because placement detects that case.
// Promised amounts are subtracted, because the victims that still use these resources are charged
// too.
func (t *QueueTree) isBlockedByLendingLimit(r int, counted, d int64) bool {
	used := t.nodes[0].used[r] + d
	return counted > used && used-t.promised[r] <= t.nodes[0].cap[r]
}

// isWithinAnyGuarantee reports whether isWithinNominal holds for leaf or for any ancestor queue.
func (t *QueueTree) isWithinAnyGuarantee(leaf int, v []int64) bool {
	for at := leaf; at != 0; at = t.nodes[at].parent {
		if t.isWithinNominal(at, v) {
			return true
		}
	}
	return false
}

// isWithinNominal reports whether queue at guarantees demand v: the queue would stay within the
// nominal quota of every requested resource that has a limit. At least one requested resource must
// have a limit. If v includes devices, that resource must be a device resource; CPU and memory then
// need no limit.
func (t *QueueTree) isWithinNominal(at int, v []int64) bool {
	n := &t.nodes[at]
	guaranteed := false
	for r, d := range v {
		if d == 0 {
			continue
		}
		if !n.limited[r] {
			continue
		}
		if n.used[r]+d > n.nominal[r] {
			return false
		}
		guaranteed = guaranteed || r == resourceGPU || r > resourceMemory || v[resourceGPU] == 0
	}
	return guaranteed
}

// isBorrowing reports whether queue at exceeds its nominal quota of a resource that v requests. If
// the queue limits none of the requested resources, any usage of these resources counts as
// borrowing. Otherwise, resources without a limit are ignored.
func (t *QueueTree) isBorrowing(at int, v []int64) bool {
	n := &t.nodes[at]
	limited, holds := false, false
	for r, d := range v {
		if d == 0 {
			continue
		}
		if n.limited[r] {
			limited = true
			if n.used[r] > n.nominal[r] {
				return true
			}
		}
		holds = holds || n.used[r] > 0
	}
	return holds && !limited
}

// CanReclaim reports whether a job of leaf from, with demand d, may preempt an attempt of leaf
// victim to reclaim quota. Below the lowest common ancestor, the top queue on the side of from must
// stay within its nominal quota with d, and every queue on the side of victim must be borrowing.
//
// Call RemoveAttempt for each victim before checking the next victim. A queue then drops below its
// quota by at most one gang.
//
// Reclaiming cannot form a cycle: the reclaiming queue stays within its guarantee, and nothing is
// reclaimed from such a queue.
func (t *QueueTree) CanReclaim(from, victim int, d Demand) bool {
	if from == victim {
		return false
	}
	v := t.resourceVector(d)
	a, b := from, victim
	for t.nodes[a].parent != t.nodes[b].parent {
		if t.nodes[a].depth >= t.nodes[b].depth {
			a = t.nodes[a].parent
			continue
		}
		if !t.isBorrowing(b, v) {
			return false
		}
		b = t.nodes[b].parent
	}
	if a == b || a == 0 || b == 0 {
		return false
	}
	for at := from; ; at = t.nodes[at].parent {
		if t.isWithinNominal(at, v) {
			break
		}
		if at == a {
			return false
		}
	}
	return t.isWithinNominal(a, v) && t.isBorrowing(b, v)
}
