//go:build !race

package simulation

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file checks that the usage records equal the GPU time from each task's placement until the
// task has ended or is marked as lost. It reads no allocation and no timestamp from the state.

// bill is the model's account of GPU time.
type bill struct {
	running map[string]meter // by task ID
	totals  map[payer]int64  // in milli-GPU milliseconds
}

type meter struct {
	jobID     string
	milliGPUs int64
	placedAt  time.Duration
}

type payer struct{ Queue, User string }

func newBill() bill { return bill{running: map[string]meter{}, totals: map[payer]int64{}} }

func (b bill) clone() bill { return bill{running: maps.Clone(b.running), totals: maps.Clone(b.totals)} }

// checkBill adds the latest log entry to the bill, and compares the bill with the usage records.
func (c *cluster) checkBill(before *state.State) {
	st := c.State()
	c.startMeters(before)
	c.stopMeters(before)
	recorded := map[payer]int64{}
	for day := range st.UsageDays(0) {
		if day.GpuMilliMs != 0 {
			recorded[payer{day.Queue, day.User}] += day.GpuMilliMs
		}
	}
	if !maps.Equal(recorded, c.bill.totals) {
		c.Failf("the usage records have the GPU time %v, want %v", recorded, c.bill.totals)
	}
}

func (c *cluster) startMeters(before *state.State) {
	st := c.State()
	for change := range st.DiffUnfinishedJobs(before) {
		job := change.New
		if job.GetEpoch() <= change.Old.GetEpoch() {
			continue
		}
		for task := range st.JobTasks(job.Id, job.Epoch) {
			role := slices.IndexFunc(job.Spec.Roles, func(r *pb.RoleSpec) bool { return r.Name == task.Role })
			want := job.Spec.Roles[role].Resources
			milliGPUs := int64(want.GetGpus()) * cmp.Or(int64(want.GetGpuShareMilli()), 1000)
			if job.Spec.Placement.GetWholeNode() {
				milliGPUs = 1000 * int64(len(st.Allocation(task.Id).GetDevices()))
				// A GPU can become available between the plan and its commit. The task then blocks that GPU.
				milliGPUs += int64(st.Allocation(task.Id).GetGpusBlockedMilli())
			}
			if milliGPUs > 0 {
				c.bill.running[task.Id] = meter{jobID: job.Id, milliGPUs: milliGPUs, placedAt: c.Now()}
			}
		}
	}
}

// stopMeters charges each task that has ended to the current owner of its job.
func (c *cluster) stopMeters(before *state.State) {
	for _, id := range slices.Sorted(maps.Keys(c.bill.running)) {
		task := c.State().Task(id)
		if state.IsTaskLive(task.GetState()) {
			continue
		}
		if task.GetState() == pb.TaskState_TASK_STATE_LOST {
			c.Logf("billed-lost-task %s", id)
		}
		m := c.bill.running[id]
		delete(c.bill.running, id)
		if elapsed := c.Now() - m.placedAt; elapsed > 0 {
			job := before.Job(m.jobID)
			c.bill.totals[payer{job.Spec.Queue, job.User}] += m.milliGPUs * elapsed.Milliseconds()
		}
	}
}
