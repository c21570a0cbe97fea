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
	verdict.WithinGuarantee = t.guaranteedAt(leaf, v) != 0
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

// isWithinNominal reports whether the quota of queue at covers v in addition to the current usage.
func (t *QueueTree) isWithinNominal(at int, v []int64) bool {
	return t.nodes[at].covers(t.nodes[at].used, v)
}

// covers reports whether the queue's quota guarantees v in addition to filled.
func (n *treeNode) covers(filled, v []int64) bool {
	for r, amount := range v {
		if n.limited[r] && amount > 0 && filled[r]+amount > n.nominal[r] {
			return false
		}
	}
	return n.hasQuotaFor(v)
}

// hasQuotaFor reports whether the queue has a quota for every device in v. If v has no devices, the
// queue needs a quota for the CPU or the memory in v.
func (n *treeNode) hasQuotaFor(v []int64) bool {
	if v[resourceGPU] == 0 {
		return n.limited[resourceCPU] && v[resourceCPU] > 0 || n.limited[resourceMemory] && v[resourceMemory] > 0
	}
	if n.limited[resourceGPU] {
		return true
	}
	var share int64
	for _, r := range n.modelQuotas {
		share += v[r]
	}
	return share >= v[resourceGPU]
}
