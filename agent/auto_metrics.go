package agent

import (
	"slices"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// This file adds the metrics that a shim reads from a Trainer's output. A task's own reports win.

// handleTrainerProgress forwards automatic metrics, and the step of a task that reports no progress.
func (sup *supervisor) handleTrainerProgress(t *task, trainer *exec.TrainerProgress) {
	t.trainer = trainer
	sup.updateProgress(t, func(p *pb.Progress) {
		p.Metrics = t.metrics()
		if t.reportsSteps {
			return
		}
		if p.Step != trainer.Progress.Step {
			p.Pause = ""
		}
		p.Step = trainer.Progress.Step
		p.Steps = trainer.Progress.Steps
		p.TimeMs = max(p.TimeMs, trainer.Progress.TimeMS)
		p.Advisory = t.assignment.GetAutoMetrics() != pb.AutoMetrics_AUTO_METRICS_ACT
		if t.printedMetrics == nil && t.socketMetrics == nil {
			p.Values = trainer.Progress.Values
		}
	})
}

// autoMetrics returns the summary of the task's automatic metrics, or nil.
func (t *task) autoMetrics() *pb.MetricSummary {
	if t.trainer == nil || t.trainer.Metrics == nil {
		return nil
	}
	summary := runmetrics.ToProto(t.trainer.Metrics, t.assignment.GetTask().GetRank())
	summary.Automatic = true
	if t.assignment.GetAutoMetrics() == pb.AutoMetrics_AUTO_METRICS_SHOW_FINITE {
		// The last finite value would make a diverged run look healthy.
		summary.Metrics = slices.DeleteFunc(summary.Metrics, func(m *pb.Metric) bool { return m.NonFinite != "" })
	}
	return summary
}

// bestModel returns the checkpoint that the task's Trainer loaded at the end, or nil.
func (t *task) bestModel() *pb.BestModel {
	if t.trainer == nil || t.trainer.BestModel == nil {
		return nil
	}
	summary := runmetrics.ToProto(t.trainer.BestModel, 0)
	return &pb.BestModel{Step: summary.Step, Metrics: summary.Metrics}
}
