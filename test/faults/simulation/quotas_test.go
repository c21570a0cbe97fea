//go:build !race

package simulation

import (
	"cmp"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
)

// This file checks that a queue with demand reaches its quota where an allowed set of victims
// exists. Only the queue "owner" has a quota, so all other jobs borrow.

const (
	ownerQueue = "owner"
	ownerQuota = 3
	// reclaimTimeout exceeds the interval at which elastic jobs are resized.
	reclaimTimeout = 90 * time.Second
	// longJobDuration is the time from the submission of a job with longLabel to its end.
	longJobDuration = 4 * time.Minute
	longLabel       = "long"
)

func isOwnerJob(j *pb.Job) bool { return j.Spec.Queue == ownerQueue }

func isLongJob(j *pb.Job) bool { return j.GetSpec().GetLabels()[longLabel] != "" }

// keepsRunning reports whether a job must not end yet.
func keepsRunning(j *pb.Job) bool {
	return isLongJob(j) && time.Since(time.UnixMilli(j.SubmittedMs)) < longJobDuration
}

// competeForQuota keeps one long job in the owner's queue, and one long borrower.
func (u *users) competeForQuota() {
	w := u.c.World
	queue, count := ownerQueue, Pick(w, "3", "1..3", "1..5")
	if w.OneIn(2) {
		queue, count = "team", Pick(w, "4", "1..8")
	}
	if !u.competes || len(u.unfinishedJobs(func(j *pb.Job) bool { return isLongJob(j) && j.Spec.Queue == queue })) > 0 {
		return
	}
	fields := "labels: {" + longLabel + ": x}, min_run: 1s, resources: {gpus: 1}, count: " + count
	u.submitTo(queue, "ada", "long", fields+", priority: "+Pick(w, "low", "normal", "high"))
}

// checkQuota fails if the owner stays below its quota although it could reclaim the GPUs.
func (p *promises) checkQuota() {
	c := p.c
	if c.Now() < faultsUntil || !c.ownerCanReclaim() {
		p.belowQuotaSince = 0
		return
	}
	p.belowQuotaSince = cmp.Or(p.belowQuotaSince, c.Now())
	if c.Now() > p.belowQuotaSince+reclaimTimeout {
		c.Failf("queue %s is below its quota of %d GPUs, although borrowers can be preempted\n%s", ownerQueue, ownerQuota, c.DescribeJobs())
	}
}

// excuseInterruptedOwner restarts the timeout if a user or a drain has ended an attempt of the owner.
// An elastic job can miss its turn to grow that way.
func (p *promises) excuseInterruptedOwner(job *pb.Job) {
	if job == nil || !isOwnerJob(job) || job.State != pb.JobState_JOB_STATE_PENDING {
		return
	}
	attempt := p.c.State().Attempt(job.Id, job.Epoch)
	kind := attempt.GetEndReason().GetKind()
	hasJustEnded := attempt.GetEndedMs() == p.c.State().TimeMS()
	if hasJustEnded && (kind == pb.EndKind_END_KIND_REQUEUED || kind == pb.EndKind_END_KIND_DRAINED) {
		p.belowQuotaSince = 0
	}
}

// ownerCanReclaim reports whether the owner wants more of its quota, and enough GPUs are free or
// used by preemptible borrowers. It does not use the scheduler.
func (c *cluster) ownerCanReclaim() bool {
	st := c.State()
	if len(c.users.unfinishedJobs(func(j *pb.Job) bool { return isOwnerJob(j) && keepsRunning(j) })) == 0 {
		return false
	}
	for job := range st.ClaimedJobs() { // the job has its GPUs, and is stopping in order to use them
		if isOwnerJob(job) && job.State == pb.JobState_JOB_STATE_RUNNING && len(job.Claim.Slots) >= ownerQuota {
			return false
		}
	}
	var used, available, mostOnNode int
	for _, n := range c.nodes {
		gpus := removal.CountWorkingGPUs(n.Inventory())
		for task := range st.NodeTasks(n.id) {
			job := st.Job(task.JobId)
			held := len(st.Allocation(task.Id).GetDevices())
			minRunMS := cmp.Or(job.Spec.MinRunMs, time.Minute.Milliseconds())
			if isOwnerJob(job) {
				used += held
			} else if job.Spec.NoPreempt || time.Now().UnixMilli() < st.Attempt(job.Id, task.Epoch).PlacedMs+minRunMS {
				gpus -= held
			}
		}
		if c.Now() < n.prolog.excludesOwnerUntil {
			continue
		}
		if node := st.Node(n.id); c.IsConnected(n.id) && node.GetState() == pb.NodeState_NODE_STATE_READY && node.Drain == nil {
			available += gpus
			mostOnNode = max(mostOnNode, gpus)
		}
	}
	for range st.Reservations() {
		available -= mostOnNode
	}
	return used < ownerQuota && available >= ownerQuota
}

// checkOwnerIsNotPreempted rejects the preemption of the owner's job, whose minimum size is always
// within the quota. A job that borrows a hold has agreed to yield. A job whose first tasks have
// exited can no longer shrink to its quota.
func (p *promises) checkOwnerIsNotPreempted(victim *pb.Job, kind pb.EvictionKind) {
	if victim == nil || !isOwnerJob(victim) {
		return
	}
	cannotShrink := !keepsRunning(victim) && p.c.State().Attempt(victim.Id, victim.Epoch).GetWorldSize() > ownerQuota
	if !cannotShrink && state.IsPreemption(kind) && kind != pb.EvictionKind_EVICTION_KIND_FAIR {
		p.c.Failf("job %s is preempted within its quota", victim.Id)
	}
}
