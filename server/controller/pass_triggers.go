package controller

import (
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// The functions in this file decide whether a state change requires a scheduling pass.
//
// A second pass on the result of the first would decide nothing, because placing a gang or starting
// an eviction never frees capacity. A pass is therefore needed only if a job becomes pending,
// capacity or quota is released, or a node or policy changes. All other scheduler inputs depend on
// time, and nextTimedPass covers them.

// nodeChangeNeedsPass reports whether a node is new, has gained free resources, or has changed in
// status, labels, ports or devices.
func nodeChangeNeedsPass(prev, curr *scheduler.Node) bool {
	if prev.ID == "" || prev.Status != curr.Status || prev.Drained != curr.Drained || prev.PortMin != curr.PortMin || prev.PortMax != curr.PortMax {
		return true
	}
	if curr.OnlyDiskFull && !prev.OnlyDiskFull {
		return true
	}
	if curr.CPUFree > prev.CPUFree || curr.MemFree > prev.MemFree || len(curr.Ports) < len(prev.Ports) || len(curr.Devices) != len(prev.Devices) {
		return true
	}
	for i := range curr.Devices {
		if deviceChangeNeedsPass(&prev.Devices[i], &curr.Devices[i]) {
			return true
		}
	}
	return !maps.Equal(prev.Labels, curr.Labels)
}

func deviceChangeNeedsPass(prev, curr *scheduler.Device) bool {
	free, before := *curr, *prev
	free.ShareFree, free.MemFree, before.ShareFree, before.MemFree = 0, 0, 0, 0
	return free != before || curr.ShareFree > prev.ShareFree || curr.MemFree > prev.MemFree
}

// jobChangeNeedsPass reports whether a job's request has changed or its attempt has released
// resources. prev and ended are the previous job and attempt records, and may be nil.
func jobChangeNeedsPass(prev, curr *pb.Job, ended, attempt *pb.Attempt) bool {
	if curr.State == pb.JobState_JOB_STATE_PENDING {
		claims := prev.GetClaim() == nil && curr.Claim != nil
		waited := prev.GetState() == pb.JobState_JOB_STATE_PENDING && slices.Equal(prev.BlockedBy, curr.BlockedBy)
		return !waited || !claims // a newly added claim is the result of a pass, not a trigger
	}
	over := func(a *pb.Attempt) bool { return a == nil || a.State == pb.AttemptState_ATTEMPT_STATE_ENDED }
	// A new spec may lower the priority or the time limit.
	return over(attempt) && !over(ended) || prev != nil && prev.Spec != curr.Spec
}

// Each pass reads the whole cluster. While a gang stops or the nodes reconnect, every node triggers a pass,
// and nearly all of those change nothing. Such passes therefore draw on a budget.
const (
	// idlePassCostPerItem is the charge for each node and each job in a pass that changed nothing. It is
	// about ten times the CPU time, so those passes use a tenth of a core.
	idlePassCostPerItem = 10 * time.Microsecond
	// idlePassBurst is the charge that may accumulate before a pass has to wait.
	idlePassBurst = 100 * time.Millisecond
)

// idlePassLimiter limits the rate of the passes that change nothing. The zero value allows a pass.
type idlePassLimiter struct {
	paidAt time.Duration // time at which the charges of all earlier passes are paid
	// A new job or a query needs the next pass, which therefore does not wait.
	isUserWaiting bool
}

func (l *idlePassLimiter) record(s *scheduler.Snapshot, plan *scheduler.Plan, now time.Duration) {
	cost := time.Duration(len(s.Nodes)+len(s.Running)+len(s.Pending)) * idlePassCostPerItem
	if !plan.HasChanges() && !plan.Truncated && !l.isUserWaiting {
		l.paidAt = max(l.paidAt, now) + cost
	}
	l.isUserWaiting = false
}

// notBefore returns the earliest time of the next pass.
func (l *idlePassLimiter) notBefore() time.Duration {
	if l.isUserWaiting {
		return 0
	}
	return l.paidAt - idlePassBurst
}
