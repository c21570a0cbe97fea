//go:build !race

package simulation

import (
	"fmt"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file changes the limits of the queue "lab" and its children, and checks that no placement
// exceeds a limit.

const (
	labQueue = "lab"
	// planLatency bounds the time from the snapshot of a scheduling pass to the commit of its plan.
	planLatency = 5 * time.Second
)

var labChildren = []string{"lab/a", "lab/b"}

func isLabJob(j *pb.Job) bool { return strings.HasPrefix(j.Spec.Queue, labQueue) }

func (u *users) pickQueue() string {
	if u.c.OneIn(2) && u.c.Enabled("lab") {
		return Pick(u.c.World, labChildren...)
	}
	return "team"
}

// applyQueues does what `llmos queue apply` does. queues is a list in YAML, without the brackets.
func (c *cluster) applyQueues(queues string) {
	file := "queues: [" + queues + "]"
	parsed, err := jobspec.ParseQueues("queues.yaml", []byte(file))
	c.FailOnError(err)
	c.Logf("apply-queues %s", queues)
	result := c.Commit(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: parsed}}})
	c.FailOnError(fault.Of(result.GetFault()))
	c.recordFields(file)
	c.promises.queuesChangedAt = c.Now()
}

func (c *cluster) removeLabLimits() {
	c.applyQueues("{name: lab, children: [{name: a}, {name: b}]}")
}

// limitLab gives the lab random limits. The lab gets no guarantee while the owner competes for GPUs,
// because checkQuota assumes that every other queue borrows.
func (u *users) limitLab() {
	w := u.c.World
	nominal := w.Rand.IntN(3)
	if u.competes {
		nominal = 0
	}
	child := func(name string, nominal int) string {
		quota := fmt.Sprintf("quota: {gpu: {nominal: %d, borrow: %s, lend: %s}}", nominal, Pick(w, "none", "1", "3", "any"), Pick(w, "none", "all"))
		limit := Pick(w, "weight: 3", "held: true", "running_max: 2", "pending_max: 4", "user_running_max: 1", "user_gpus_max: 2", "priority_max: normal")
		return fmt.Sprintf("{name: %s, %s, %s}", name, quota, limit)
	}
	first := w.Rand.IntN(nominal + 1)
	u.c.applyQueues(fmt.Sprintf("{name: lab, quota: {gpu: {nominal: %d, borrow: %s}}, children: [%s, %s]}",
		nominal, Pick(w, "2", "4", "any"), child("a", first), child("b", nominal-first)))
}

// checkQueueLimits checks the queues of a job that has just started.
func (p *promises) checkQueueLimits(old, job *pb.Job) {
	c := p.c
	st := c.State()
	if !isLabJob(job) || c.Now() < p.queuesChangedAt+planLatency {
		return
	}
	for q := st.Queue(job.Spec.Queue); q != nil; q = st.Queue(q.Parent) {
		var jobs, userJobs, gpus, userGPUs int64
		for j := range st.UnfinishedJobs() {
			if !strings.HasPrefix(j.Spec.Queue, q.Name) || st.Attempt(j.Id, j.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
				continue
			}
			jobs++
			gpus += allocatedMilliGPUs(st, j)
			if j.User == job.User {
				userJobs++
				userGPUs += allocatedMilliGPUs(st, j)
			}
		}
		exceeds := func(used, limit int64) bool { return limit > 0 && used > limit }
		resumes := old.GetClaim() != nil && old.Claim.Kind != pb.ClaimKind_CLAIM_KIND_PREEMPT
		if q.Held && !resumes || exceeds(jobs, int64(q.RunningMax)) || exceeds(userJobs, int64(q.UserRunningMax)) {
			c.Failf("job %s has started as one of %d jobs in the queue %v", job.Id, jobs, q)
		}
		isOver := exceeds(userGPUs, q.UserGpuMilliMax)
		for _, limit := range q.Limits {
			isOver = isOver || limit.Resource == "gpu" && limit.Borrow >= 0 && gpus > limit.Nominal+limit.Borrow
		}
		if isOver && allocatedMilliGPUs(st, job) > 0 {
			c.Failf("job %s has raised the use to %d milli-GPUs in the queue %v", job.Id, gpus, q)
		}
	}
}

func allocatedMilliGPUs(st *state.State, job *pb.Job) (total int64) {
	for task := range st.JobTasks(job.Id, job.Epoch) {
		for _, grant := range st.Allocation(task.Id).GetDevices() {
			total += int64(grant.ShareMilli)
		}
	}
	return total
}
