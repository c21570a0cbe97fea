package controller

import (
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	idleGPUCheckInterval      = time.Second // minimum time between checks of the marked jobs
	maxIdleReportsPerProposal = 256
)

// idleGPULoop applies the idle GPU policies of queues. A job is checked after one of its tasks has
// sent a reading, so a failed proposal is repeated with the next reading.
type idleGPULoop struct {
	proposalSlot
	marked  map[string]bool // IDs of the running jobs to check
	checkAt time.Duration
	// A new leader clears no warning before this time, because some agents have not reported yet.
	clearFrom time.Duration
}

// mark schedules a check of a job after a reading, unless the reading cannot lead to an action.
func (l *idleGPULoop) mark(c *Controller, job *pb.Job, meter *pb.GpuMeter) {
	if meter == nil || l.marked[job.Id] {
		return
	}
	if meter.IdleMs <= 0 && c.st.Attempt(job.Id, job.Epoch).GetIdleWarnedMs() == 0 {
		return
	}
	if l.marked == nil {
		l.marked = map[string]bool{}
	}
	l.marked[job.Id] = true
}

func (l *idleGPULoop) run(c *Controller) {
	if len(l.marked) == 0 || c.now < l.checkAt || !l.canPropose(c, true) {
		return
	}
	l.checkAt = c.now + idleGPUCheckInterval
	var commands []*pb.Command
	for _, id := range slices.Sorted(maps.Keys(l.marked)) {
		if len(commands) == maxIdleReportsPerProposal {
			break
		}
		delete(l.marked, id)
		if report := l.check(c, c.st.Job(id)); report != nil {
			commands = append(commands, &pb.Command{Op: &pb.Command_ReportIdleGpus{ReportIdleGpus: report}})
		}
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

// check returns a report if the policy of the job's queue requires an action. job may be nil.
func (l *idleGPULoop) check(c *Controller, job *pb.Job) *pb.ReportIdleGpus {
	attempt := c.st.Attempt(job.GetId(), job.GetEpoch())
	if !state.CanHaveIdleGPUs(job, attempt) {
		return nil
	}
	policy := state.RulesForQueue(c.st, state.JobQueue(job.Spec)).IdleGPUs
	if policy == (state.IdleGPULimits{}) && attempt.IdleWarnedMs == 0 {
		return nil
	}
	nowMS, unreported := c.wallClockMS(), false
	idleMS := c.st.JobIdleGPUMS(job, nowMS, func(taskID string) int64 {
		unreported = unreported || c.gpuMeters.tasks[taskID] == nil
		return c.gpuMeters.idleMS(taskID, c.now)
	})
	if unreported && c.now < l.clearFrom || policy.Action(attempt, idleMS, nowMS) == state.IdleGPUsNoAction {
		return nil
	}
	return &pb.ReportIdleGpus{JobId: job.Id, Epoch: job.Epoch, IdleMs: idleMS}
}

func (l *idleGPULoop) nextWakeup(c *Controller) time.Duration {
	if len(l.marked) == 0 {
		return 0
	}
	return earliestAfter(c.now, l.checkAt, l.retryAt)
}

func (l *idleGPULoop) proposalDone(*Controller, ProposalDone, bool) {}
