package controller

import (
	pb "llmos/proto/llmos/v1"
	"llmos/server/hang"
)

// handleProgress records the link rates, lease reports, step progress and usage samples that a node
// sent.
func (c *Controller) handleProgress(ev ProgressReceived) {
	if len(ev.Links) > 0 {
		c.view.updateLinkRate(ev.NodeID, medianLinkRate(ev.Links))
	}
	if s := c.sessions[ev.NodeID]; s != nil && ev.DiskFreeBytes > 0 {
		s.diskFreeBytes = ev.DiskFreeBytes
	}
	for _, reported := range ev.Leases {
		if s := c.sessions[ev.NodeID]; s != nil {
			if o := c.liveness.HandleLeaseReport(c.st, ev.NodeID, reported, c.now); o != nil {
				c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Lease{Lease: o}})
			}
		}
	}
	for _, p := range ev.Progress {
		task := c.st.Task(p.GetTaskId())
		if task == nil || task.NodeId != ev.NodeID {
			continue
		}
		e := c.view.jobs[task.JobId]
		if e == nil || e.job.Epoch != task.Epoch {
			continue
		}
		e.progress.record(task, p)
		c.gpuMeters.record(c, task, p.GpuMeter)
		c.idleGPUs.mark(c, e.job, p.GpuMeter)
		if task.Rank == 0 {
			e.unready = nil
			if p.Unready != "" {
				e.unready = p
			}
		}
		if e.job.Spec.TimeLimitMs > 0 && e.pulls.record(task, p, c.wallClockMS()) {
			c.timers.nextDueAt = c.now
		}
		if e.hang.Observe(c.st, task, p, hang.Timestamp{Monotonic: c.now, WallMS: c.wallClockMS()}) {
			c.timers.nextDueAt = c.now
		}
		if isElasticSpec(e.job.GetSpec()) {
			c.recordStepTime(e)
		}
		c.recordUsageSample(e, task, p.Sample)
		if e.hasAlert() {
			c.view.alerted = updateSorted(c.view.alerted, e, compareEntrySubmitOrder, true)
		}
	}
}

func isElasticSpec(spec *pb.JobSpec) bool {
	for _, r := range spec.GetRoles() {
		if r.CountMin > 0 && r.CountMin < r.Count {
			return true
		}
	}
	return false
}

// autoMetricsMode returns Assignment.auto_metrics for the tasks of a job.
func autoMetricsMode(spec *pb.JobSpec) pb.AutoMetrics {
	switch {
	case spec.GetService() != nil:
		return pb.AutoMetrics_AUTO_METRICS_UNSPECIFIED
	case spec.GetActOnAutoMetrics():
		return pb.AutoMetrics_AUTO_METRICS_ACT
	case spec.GetStopOnDivergence():
		return pb.AutoMetrics_AUTO_METRICS_SHOW_FINITE
	}
	return pb.AutoMetrics_AUTO_METRICS_SHOW
}
