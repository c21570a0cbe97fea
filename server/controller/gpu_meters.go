package controller

import (
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const (
	gpuBatchesPerInterval = 30      // batches of readings per Config.GPUChargeInterval, unless a batch is full
	maxQueuedGPUReadings  = 1 << 16 // a dropped reading is included in the task's next reading
	maxTrackedGPUMeters   = 1 << 18
	gpuReadingLifetime    = 30 * time.Second // an older reading does not show that GPUs are idle
)

// gpuMeterLoop proposes the GPU counters of each running task once per Config.GPUChargeInterval. The
// counters are cumulative, so the loop never retries, and a new leader needs nothing from the
// previous leader.
type gpuMeterLoop struct {
	proposalSlot
	tasks     map[string]*taskGPUMeter // by task ID
	queue     []*pb.GpuMeterReading    // readings to propose, oldest first
	proposeAt time.Duration            // earliest time of the next batch that is not full
	pruneAt   time.Duration
}

// taskGPUMeter is the latest reading of one task.
type taskGPUMeter struct {
	meter      *pb.GpuMeter
	measuredAt time.Duration // when the measured time last grew
	chargeAtMS int64         // cluster time from which the next reading is proposed
}

// record stores a reading of a task, and queues the reading if a charge is due.
func (l *gpuMeterLoop) record(c *Controller, task *pb.Task, meter *pb.GpuMeter) {
	if meter == nil {
		return
	}
	intervalMS := c.cfg.GPUChargeInterval.Milliseconds()
	t := l.tasks[task.Id]
	if t == nil {
		held := c.st.Allocation(task.Id)
		if len(held.GetDevices()) == 0 || len(l.tasks) >= maxTrackedGPUMeters {
			return
		}
		if l.tasks == nil {
			l.tasks = map[string]*taskGPUMeter{}
		}
		t = &taskGPUMeter{chargeAtMS: max(held.GrantedMs, held.ChargedGpuMeter.GetUntilMs()) + intervalMS}
		l.tasks[task.Id] = t
	}
	previous := t.meter
	t.meter = meter
	if previous != nil && previous.StartMs != meter.StartMs {
		l.enqueue(task.Id, previous) // the agent has restarted, and has lost these counters
	} else if previous.GetMeasuredMs() == meter.MeasuredMs {
		return
	}
	t.measuredAt = c.now
	if nowMS := c.wallClockMS(); nowMS >= t.chargeAtMS {
		t.chargeAtMS = nowMS + intervalMS
		l.enqueue(task.Id, meter)
	}
}

func (l *gpuMeterLoop) enqueue(taskID string, meter *pb.GpuMeter) {
	if len(l.queue) < maxQueuedGPUReadings {
		l.queue = append(l.queue, &pb.GpuMeterReading{TaskId: taskID, Meter: meter})
	}
}

// idleMS returns how long a task's GPUs have been idle, or 0 if the task has no recent reading.
func (l *gpuMeterLoop) idleMS(taskID string, now time.Duration) int64 {
	if t := l.tasks[taskID]; t != nil && now-t.measuredAt <= gpuReadingLifetime {
		return t.meter.IdleMs
	}
	return 0
}

func (l *gpuMeterLoop) run(c *Controller) {
	if len(l.tasks) > 0 && c.now >= l.pruneAt {
		l.pruneAt = c.now + c.cfg.GPUChargeInterval
		maps.DeleteFunc(l.tasks, func(id string, _ *taskGPUMeter) bool { return !state.IsTaskLive(c.st.Task(id).GetState()) })
	}
	n := min(len(l.queue), limits.GPUMeterReadings)
	if n == 0 || n < limits.GPUMeterReadings && c.now < l.proposeAt || !l.canPropose(c, false) {
		return
	}
	l.proposeAt = c.now + c.cfg.GPUChargeInterval/gpuBatchesPerInterval
	readings := slices.Clone(l.queue[:n])
	l.queue = slices.Delete(l.queue, 0, n)
	c.propose(l, []*pb.Command{{Op: &pb.Command_ChargeGpuMeters{ChargeGpuMeters: &pb.ChargeGpuMeters{Readings: readings}}}})
}

func (l *gpuMeterLoop) nextWakeup(c *Controller) time.Duration {
	if len(l.queue) == 0 {
		return 0
	}
	return earliestAfter(c.now, l.proposeAt, l.retryAt)
}

func (l *gpuMeterLoop) proposalDone(*Controller, ProposalDone, bool) {}
