package fsm

import (
	"math/bits"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file charges the measured GPU time of tasks. Agents report cumulative counters, and each
// allocation stores the counters that were last charged. Only the difference is charged, so a
// reading can be lost, repeated or proposed by another leader without changing the total.

// maxReadingDelayMS is the expected maximum time from a measurement to its command.
const maxReadingDelayMS = 60_000

// typicalModelsPerTask is the number of GPU models for which a charge does not allocate a list.
const typicalModelsPerTask = 2

type modelUsageKey struct {
	usageKey
	model string
}

// gpuTime is GPU time in milli-GPU milliseconds.
type gpuTime struct{ allocated, measured, used int64 }

// Plus returns the sum of g and o.
func (g gpuTime) Plus(o gpuTime) gpuTime {
	return gpuTime{state.SaturatingAdd(g.allocated, o.allocated), state.SaturatingAdd(g.measured, o.measured), state.SaturatingAdd(g.used, o.used)}
}

// chargeGPUMeters charges the readings of running tasks. A reading of an ended task is ignored.
func (a *applier) chargeGPUMeters(c *pb.ChargeGpuMeters, r *pb.Result) *pb.Fault {
	if len(c.GetReadings()) > limits.GPUMeterReadings {
		return limitError("split the request into smaller batches", "the command has %d GPU readings; the limit is %d", len(c.Readings), limits.GPUMeterReadings)
	}
	for _, reading := range c.GetReadings() {
		task := a.txn.Task(reading.GetTaskId())
		if charged := a.chargeGPUMeter(task, reading.GetMeter()); charged != nil {
			a.txn.SetChargedGPUMeter(task, charged)
		} else {
			r.Ignored++
		}
	}
	return nil
}

// chargeGPUMeter charges the growth of a task's counters since the last charge, and returns the new
// charged counters. It returns nil if the reading is missing, invalid or outdated.
func (a *applier) chargeGPUMeter(task *pb.Task, meter *pb.GpuMeter) *pb.ChargedGpuMeter {
	if meter == nil || task == nil || !a.txn.Supports(stateversion.GPUUsage) {
		return nil
	}
	held, job := a.txn.Allocation(task.Id), a.txn.Job(task.JobId)
	if len(held.GetDevices()) == 0 || held.BillingEnded || job == nil || meter.UsedMs < 0 || meter.UsedMs > meter.MeasuredMs {
		return nil
	}
	last := held.ChargedGpuMeter.GetMeter()
	if meter.StartMs < last.GetStartMs() {
		return nil
	} else if meter.StartMs > last.GetStartMs() { // the agent has restarted, and counts from zero
		last = nil
	}
	measured := meter.MeasuredMs - last.GetMeasuredMs()
	if measured <= 0 {
		return nil
	}
	used := min(max(meter.UsedMs-last.GetUsedMs(), 0), measured)

	// The charged periods of a task are within its allocation and do not overlap, so the measured time
	// of a day cannot exceed the allocated time. A period ends shortly before now.
	now := a.txn.TimeMS()
	from := max(held.GrantedMs, held.ChargedGpuMeter.GetUntilMs(), now-min(measured, now)-maxReadingDelayMS, 0)
	until := from + min(measured, max(now-from, 0))
	shares := state.AppendModelShares(make([]state.ModelShare, 0, typicalModelsPerTask), held, a.txn.Account(held.NodeId))
	for day := max(from/state.DayMS, now/state.DayMS-usageRetentionDays); day*state.DayMS < until; day++ {
		span := min(until, (day+1)*state.DayMS) - max(from, day*state.DayMS)
		key := usageKey{day: day, queue: state.JobQueue(job.Spec), user: job.User}
		a.charges.days.Add(key, usageAmount{})
		for _, s := range shares {
			amount := state.SaturatingMul(s.Granted, span)
			a.charges.models.Add(modelUsageKey{key, s.Model}, gpuTime{measured: amount, used: scaleDown(amount, used, measured)})
		}
	}
	return &pb.ChargedGpuMeter{Meter: meter, UntilMs: until}
}

// scaleDown returns n*part/whole without overflow. It requires n >= 0 and 0 <= part <= whole.
func scaleDown(n, part, whole int64) int64 {
	high, low := bits.Mul64(uint64(n), uint64(part))
	quotient, _ := bits.Div64(high, low, uint64(whole))
	return int64(quotient)
}

// addModelCharges adds the pending GPU time of key to the record u.
func (c *pendingCharges) addModelCharges(key usageKey, u *pb.UsageDay) {
	for _, m := range c.models.All() {
		if m.Key.usageKey != key {
			continue
		}
		u.GpuMeasuredMilliMs = state.SaturatingAdd(u.GpuMeasuredMilliMs, m.Sum.measured)
		u.GpuUsedMilliMs = state.SaturatingAdd(u.GpuUsedMilliMs, m.Sum.used)
		u.GpuModels = state.AddModelUsage(u.GpuModels,
			&pb.GpuModelUsage{Model: m.Key.model, AllocatedMilliMs: m.Sum.allocated, MeasuredMilliMs: m.Sum.measured, UsedMilliMs: m.Sum.used})
	}
}
