package fsm

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// divergedEventKind is the kind of the event, and of the remark, about a loss that is not finite.
const divergedEventKind = "job.diverged"

// divergedExitCode is the exit code of a job that stop_on_divergence stopped.
const divergedExitCode = 1

// recordTaskMetrics adds the metrics in a task's final report to the task's job. Invalid metrics are
// dropped, because the rest of the report must still apply.
func (a *applier) recordTaskMetrics(task *pb.Task, metrics *pb.MetricSummary) *pb.Fault {
	if metrics == nil || !a.txn.Supports(stateversion.Experiments) || !runmetrics.IsValid(metrics, task.Rank) {
		return nil
	}
	hasStoredModels := a.txn.Supports(stateversion.StoredModels)
	if metrics.BestModel != nil && !hasStoredModels { // earlier releases drop a summary with an unknown field
		return nil
	}
	job := a.txn.Job(task.JobId)
	attempt := a.txn.Attempt(task.JobId, task.Epoch)
	if hasStoredModels && job.Metrics != nil && task.Epoch > 1 && attempt.Resume == nil && a.parentArrayID(job.Id) != "" {
		metrics = runmetrics.MarkRestart(metrics)
	}
	if merged := runmetrics.Merge(job.Metrics, metrics); merged != job.Metrics {
		job = state.CopyJob(job)
		job.Metrics = merged
		if f := a.txn.PutJob(job); f != nil {
			return f
		}
	}
	if d := runmetrics.Divergence(metrics); d != nil {
		return a.recordFinalDivergence(task, d)
	}
	if d := attempt.Divergence; d == nil || d.Rank != task.Rank || job.EndReason.GetKind() == pb.EndKind_END_KIND_DIVERGED {
		return nil
	}
	recovered := state.CopyAttempt(attempt)
	recovered.Divergence = nil
	return a.txn.PutAttempt(recovered)
}

// recordFinalDivergence records the divergence in a task's final report. That divergence replaces the
// divergence of a rank that is still live, because the live rank can recover.
func (a *applier) recordFinalDivergence(task *pb.Task, d *pb.Divergence) *pb.Fault {
	attempt := a.txn.Attempt(task.JobId, task.Epoch)
	known := attempt.Divergence
	if known == nil || !state.IsTaskLive(a.txn.Task(state.TaskID(task.JobId, task.Epoch, known.Rank)).GetState()) {
		return a.recordDivergence(task, d)
	}
	next := state.CopyAttempt(attempt)
	next.Divergence = d
	return a.txn.PutAttempt(next)
}

// recordObservedDivergence records a divergence that the leader saw in a running task.
func (a *applier) recordObservedDivergence(task *pb.Task, d *pb.Divergence) *pb.Fault {
	if d.GetMetric() == "" || len(d.Metric) > limits.ProgressNameBytes || !runmetrics.IsNonFiniteValue(d.Value) {
		return invalidFieldError("divergence", "invalid divergence of task %s", task.Id)
	}
	if !state.IsTaskLive(task.State) { // the final report is newer than the observation
		return nil
	}
	return a.recordDivergence(task, d)
}

// recordDivergence stores that a task has diverged, and stops the job if the job asks for that. Only
// the first divergence of an attempt adds an event.
func (a *applier) recordDivergence(task *pb.Task, d *pb.Divergence) *pb.Fault {
	attempt := a.txn.Attempt(task.JobId, task.Epoch)
	known := attempt.Divergence
	if known != nil && known.Rank != task.Rank {
		return nil
	}
	next := state.CopyAttempt(attempt)
	next.Divergence = d
	if f := a.txn.PutAttempt(next); f != nil || known != nil {
		return f
	}
	text := runmetrics.DescribeDivergence(d, attempt.WorldSize)
	a.txn.AddEvent(&pb.Event{Kind: divergedEventKind, JobId: task.JobId, TaskId: task.Id, NodeId: task.NodeId, Message: text})
	job := a.txn.Job(task.JobId)
	if f := a.notifyJobWarning(job, pb.NotifyEvent_NOTIFY_EVENT_DIVERGED, pb.EndKind_END_KIND_UNSPECIFIED, text); f != nil {
		return f
	}
	if !job.Spec.StopOnDivergence || job.StopRequested {
		return nil
	}
	return a.requestStop(job, newEndCause(pb.EndKind_END_KIND_DIVERGED, "the job diverged: "+text).withTask(task))
}
