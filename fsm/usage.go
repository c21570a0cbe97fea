package fsm

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// usageRetentionDays is the maximum number of past days that usage is charged to. Garbage
// collection would immediately delete an older record.
const usageRetentionDays = 400

// pendingCharges accumulates the usage that one command charges to daily records and to jobs. The
// charges are written at the end of the command, so a report about many tasks writes each record
// only once.
type pendingCharges struct {
	days     state.OrderedSums[usageKey, usageAmount]
	jobs     state.OrderedSums[string, usageAmount]    // by job ID
	models   state.OrderedSums[modelUsageKey, gpuTime] // each key also has an entry in days
	finished state.JobTotals
}

type usageKey struct {
	day         int64
	queue, user string
}

// usageAmount is resource usage in milli-GPU milliseconds and millicore milliseconds, plus a count
// of finished jobs and the waits of started jobs.
type usageAmount struct{ gpuMilliMS, cpuMilliMS, jobs, waits, waitMS int64 }

// Plus returns the sum of u and o.
func (u usageAmount) Plus(o usageAmount) usageAmount {
	return usageAmount{state.SaturatingAdd(u.gpuMilliMS, o.gpuMilliMS), state.SaturatingAdd(u.cpuMilliMS, o.cpuMilliMS), u.jobs + o.jobs,
		u.waits + o.waits, state.SaturatingAdd(u.waitMS, o.waitMS)}
}

// releaseAndCharge releases a task's allocation and charges the job for the time that the
// allocation was held.
func (a *applier) releaseAndCharge(task *pb.Task) {
	account := a.txn.Account(task.NodeId) // the release can remove a device from the account
	a.chargeAllocation(a.txn.ReleaseAllocation(task), account)
}

// endBilling charges a lost task. The allocation remains until the node returns or is removed, but
// the job can no longer use the resources.
func (a *applier) endBilling(task *pb.Task) {
	held := a.txn.Allocation(task.Id)
	if held == nil || !a.txn.Supports(stateversion.BillingEnd) {
		return
	}
	a.chargeAllocation(held, a.txn.Account(task.NodeId))
	a.txn.SetBillingEnded(task)
}

// chargeAllocation charges the time since an allocation was granted. held may be nil.
func (a *applier) chargeAllocation(held *pb.Allocation, account *pb.NodeAccount) {
	if held == nil || held.BillingEnded {
		return
	}
	job := a.txn.Job(held.JobId)
	from, now := max(held.GrantedMs, 0), a.txn.TimeMS()
	if job == nil || from >= now {
		return
	}
	share := held.GpusBlockedMilli
	for _, g := range held.Devices {
		share += int64(g.ShareMilli)
	}
	if share > 0 {
		a.charges.jobs.Add(job.Id, usageAmount{gpuMilliMS: state.SaturatingMul(share, now-from)})
	}
	if share == 0 && held.CpuMilli == 0 {
		return
	}
	models := make([]state.ModelShare, 0, typicalModelsPerTask)
	if a.txn.Supports(stateversion.GPUUsage) {
		models = state.AppendModelShares(models, held, account)
	}
	last := now / state.DayMS
	for day := max(from/state.DayMS, last-usageRetentionDays); day <= last; day++ {
		span := min(now, (day+1)*state.DayMS) - max(from, day*state.DayMS)
		if span <= 0 {
			continue
		}
		key := usageKey{day: day, queue: state.JobQueue(job.Spec), user: job.User}
		a.charges.days.Add(key, usageAmount{gpuMilliMS: state.SaturatingMul(share, span), cpuMilliMS: state.SaturatingMul(held.CpuMilli, span)})
		for _, m := range models {
			a.charges.models.Add(modelUsageKey{key, m.Model}, gpuTime{allocated: state.SaturatingMul(m.Granted+m.Blocked, span)})
		}
	}
}

// countWait adds the wait of a job that has just started for the first time to the daily usage. No
// user waits for a warm spare, so spares are not counted.
func (a *applier) countWait(job *pb.Job) {
	if !a.txn.Supports(stateversion.GPUUsage) || state.JobOwner(job).Relation == state.Spare {
		return
	}
	eligibleMS := max(job.SubmittedMs, job.ReadyMs, job.Spec.GetStartAfterMs())
	waitMS := max(a.txn.Attempt(job.Id, job.Epoch).GetPlacedMs()-eligibleMS, 0)
	a.charges.days.Add(usageKey{day: a.txn.TimeMS() / state.DayMS, queue: state.JobQueue(job.Spec), user: job.User}, usageAmount{waits: 1, waitMS: waitMS})
}

// countFinishedJob adds a finished job to the daily usage and to the cluster's lifetime totals.
// Parent jobs are not counted.
func (a *applier) countFinishedJob(job *pb.Job) {
	if !state.IsParentJob(job) {
		a.charges.finished.Count(job.State)
		a.charges.days.Add(usageKey{day: a.txn.TimeMS() / state.DayMS, queue: state.JobQueue(job.Spec), user: job.User}, usageAmount{jobs: 1})
	}
}

// flushJobCharges immediately adds a job's pending GPU charge to job and to its parent. job must be
// a mutable copy that the caller stores afterwards.
func (a *applier) flushJobCharges(job *pb.Job) *pb.Fault {
	gpu := a.charges.jobs.Take(job.Id).gpuMilliMS
	if gpu == 0 {
		return nil
	}
	job.GpuMilliMs = state.SaturatingAdd(job.GpuMilliMs, gpu)
	return a.chargeJob(job.Parent, gpu)
}

// chargeJob adds GPU usage, in milli-GPU milliseconds, to a job. An empty or unknown ID is ignored.
func (a *applier) chargeJob(id string, gpu int64) *pb.Fault {
	job := a.txn.Job(id)
	if job == nil {
		return nil
	}
	next := state.CopyJob(job)
	next.GpuMilliMs = state.SaturatingAdd(next.GpuMilliMs, gpu)
	return a.txn.PutJob(next)
}

// addUsage adds to the usage record for a day, queue and user.
func (a *applier) addUsage(more *pb.UsageDay) {
	if a.txn.UsageCount() >= maxUsageRecords && !a.txn.HasUsage(more.Day, more.Queue, more.User) {
		more.User = "" // the table is full: keep only the queue's total
	}
	a.txn.AddUsage(more)
}

// writeCharges stores and clears the pending charges. The GPU usage of a child job is also charged
// to its parent.
func (a *applier) writeCharges() *pb.Fault {
	c := a.charges
	a.charges = pendingCharges{}
	a.addJobTotals(c.finished)
	for _, d := range c.days.All() {
		more := &pb.UsageDay{Day: d.Key.day, Queue: d.Key.queue, User: d.Key.user, GpuMilliMs: d.Sum.gpuMilliMS, CpuMilliMs: d.Sum.cpuMilliMS, Jobs: d.Sum.jobs,
			Waits: d.Sum.waits, WaitMs: d.Sum.waitMS}
		c.addModelCharges(d.Key, more)
		a.addUsage(more)
	}
	for _, j := range c.jobs.All() {
		if j.Sum.gpuMilliMS == 0 {
			continue
		}
		for _, id := range []string{j.Key, a.txn.Job(j.Key).GetParent()} {
			if f := a.chargeJob(id, j.Sum.gpuMilliMS); f != nil {
				return f
			}
		}
	}
	return nil
}

// addJobTotals adds finished-job counts to the cluster record, so that the totals survive the
// deletion of the jobs.
func (a *applier) addJobTotals(e state.JobTotals) {
	if e != (state.JobTotals{}) && a.txn.Supports(stateversion.JobTotals) {
		a.txn.PutCluster(e.AddedTo(a.txn.Cluster()))
	}
}
