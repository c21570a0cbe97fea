package fsm

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// reportTasks applies the task status reports of a node. A report that is stale, repeated or about
// another node's task is not an error and only increments Result.Ignored.
func (a *applier) reportTasks(c *pb.ReportTasks, r *pb.Result) *pb.Fault {
	if a.txn.Node(c.NodeId) == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "register the node first", "there is no node %q", truncateText(c.NodeId))
	}
	if len(c.Reports) > maxReports {
		return limitError("split the request into smaller batches", "the command has %d task reports; the limit is %d", len(c.Reports), maxReports)
	}
	for _, report := range c.Reports {
		task := a.txn.Task(report.GetTaskId())
		if task == nil || task.NodeId != c.NodeId || task.Epoch != report.Epoch {
			r.Ignored++
			continue
		}
		taken, f := a.applyTaskReport(task, report)
		if f != nil {
			return f
		}
		if !taken {
			r.Ignored++
		}
	}
	return nil
}

// applyTaskReport applies one task report. It returns false if the report contains no new
// information.
func (a *applier) applyTaskReport(task *pb.Task, report *pb.TaskReport) (bool, *pb.Fault) {
	if task.State == pb.TaskState_TASK_STATE_LOST {
		return a.releaseLostTask(task, report), nil
	}
	if !state.IsTaskLive(task.State) {
		return false, nil
	}
	if report.State == pb.TaskState_TASK_STATE_ASSIGNED && a.txn.Supports(stateversion.PinnedImages) {
		return a.pinImage(task, report.Image)
	}
	if report.Weights != nil {
		if f := a.applyWeightsReport(task, report.Weights); f != nil {
			return false, f
		}
	}
	if f := a.recordInputWarning(task.JobId, report.InputWarning); f != nil {
		return false, f
	}
	if report.Listens && task.Desired == pb.TaskDesired_TASK_DESIRED_RUN {
		if f := a.createMissingSpares(a.txn.Job(task.JobId)); f != nil {
			return false, f
		}
	}
	if state.IsTaskTerminal(report.State) {
		if f := a.recordTaskMetrics(task, report.Metrics); f != nil {
			return false, f
		}
		task = a.txn.Task(task.Id) // a divergence can stop the job
	}
	if f := a.recordPrologPass(task, report); f != nil {
		return false, f
	}
	report = a.failIfOutputIsUnstored(report)
	next := state.CopyTask(task)
	if report.StartedMs > 0 {
		next.StartedMs = min(report.StartedMs, maxTimeMS)
	}
	if report.Network != nil {
		next.Network = a.taskNetworkAtStateVersion(report.Network)
	}
	switch {
	case report.State == pb.TaskState_TASK_STATE_RUNNING && task.State == pb.TaskState_TASK_STATE_ASSIGNED:
		next.State = report.State
		a.applyProbeResult(next, report)
		if f := a.txn.PutTask(next); f != nil {
			return false, f
		}
		if f := a.markAttemptRunning(task.JobId, task.Epoch); f != nil {
			return false, f
		}
		if f := a.markJobStarted(task.JobId); f != nil {
			return false, f
		}
		return true, a.refreshReplicaReadiness(task.JobId)
	case report.State == pb.TaskState_TASK_STATE_RUNNING && a.applyProbeResult(next, report):
		if f := a.txn.PutTask(next); f != nil {
			return false, f
		}
		return true, a.refreshReplicaReadiness(task.JobId)
	case state.IsTaskTerminal(report.State):
		next.State = report.State
		next.Ready = false
		next.Reason = truncateText(report.Reason)
		if report.EndedMs > 0 {
			next.EndedMs = min(report.EndedMs, maxTimeMS)
		}
		if report.ResumeFailed {
			if f := a.markResumeStepBroken(task, next.Reason, report.BadCopyNodeIds); f != nil {
				return false, f
			}
		}
		if report.State != pb.TaskState_TASK_STATE_SUCCEEDED {
			next.ExitCode, next.Signal = report.ExitCode, report.Signal
			next.ProgramFailed = report.ProgramFailed && a.txn.Supports(stateversion.ProgramFailed)
		} else if report.Unkept != "" && a.txn.Supports(stateversion.Results) {
			next.Unkept = truncateText(report.Unkept)
		} else if name := a.missingOutput(task); name != "" {
			next.State = pb.TaskState_TASK_STATE_FAILED
			next.ExitCode = 1
			next.Reason = a.txn.Textf("output %s was not recorded", name)
		}
		isSuccess := next.State == pb.TaskState_TASK_STATE_SUCCEEDED
		next.SavesStored = isSuccess && report.SavesStored && a.txn.Supports(stateversion.RestoredSaves)
		next.UnstoredFiles = report.FilesNotice != "" && a.txn.Supports(stateversion.UnstoredFiles)
		if f := a.applyFileReport(task, report); f != nil {
			return false, f
		}
		a.chargeGPUMeter(task, report.GpuMeter)
		return true, a.finishTask(next, report)
	}
	return false, nil
}

// releaseLostTask handles a report about a task that was declared lost, and reports whether the
// allocation was released. Only a terminal report releases the allocation, because a task that
// still runs occupies its devices until the node stops the task.
func (a *applier) releaseLostTask(task *pb.Task, report *pb.TaskReport) bool {
	if !state.IsTaskTerminal(report.State) || a.txn.Allocation(task.Id) == nil {
		return false
	}
	a.chargeGPUMeter(task, report.GpuMeter)
	a.releaseAndCharge(task)
	a.addEvent("task.returned", task.JobId, task.Id, task.NodeId, "the node reported that the lost rank %d has exited, so its resources were released", task.Rank)
	return true
}

// markAttemptRunning sets an attempt's RunningMs once all its tasks have started.
func (a *applier) markAttemptRunning(jobID string, epoch uint64) *pb.Fault {
	attempt := a.txn.Attempt(jobID, epoch)
	_, running, succeeded := a.txn.AttemptTaskCounts(jobID, epoch)
	if attempt.RunningMs != 0 || running+succeeded < attempt.WorldSize {
		return nil
	}
	next := state.CopyAttempt(attempt)
	next.RunningMs = a.txn.TimeMS()
	return a.txn.PutAttempt(next)
}

func (a *applier) markJobStarted(jobID string) *pb.Fault {
	job := a.txn.Job(jobID)
	if job.StartedMs != 0 {
		return nil
	}
	if f := a.releaseStartDependents(job); f != nil {
		return f
	}
	next := state.CopyJob(job)
	next.StartedMs = a.txn.TimeMS()
	if !next.StopRequested {
		next.Reason = "running"
	}
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	a.countWait(job)
	a.addEvent("job.started", jobID, "", "", "the first task started")
	if f := a.countStartedElement(job); f != nil {
		return f
	}
	if parent := a.txn.Job(job.Parent); (parent.GetSpec().GetArray() != nil || state.IsService(parent)) && parent.StartedMs == 0 {
		of := state.CopyJob(parent)
		of.StartedMs = a.txn.TimeMS()
		return a.txn.PutJob(of)
	}
	return nil
}

// finishTask stores the terminal state of a live task, releases its allocation and updates its
// attempt. task must be a mutable copy.
func (a *applier) finishTask(task *pb.Task, report *pb.TaskReport) *pb.Fault {
	if task.State == pb.TaskState_TASK_STATE_FAILED && task.Desired == pb.TaskDesired_TASK_DESIRED_RUN {
		if f := a.avoidNode(task.JobId, task.NodeId, task.Epoch); f != nil {
			return f
		}
	}
	failed := task.State != pb.TaskState_TASK_STATE_SUCCEEDED && a.txn.Attempt(task.JobId, task.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE
	// Claim before the task releases its allocation.
	if failed && a.shouldClaimForRepair(task.JobId, task.Epoch) {
		if f := a.claimSurvivorResources(task.JobId, task.Epoch); f != nil {
			return f
		}
	}
	if f := a.txn.PutTask(task); f != nil {
		return f
	}
	a.releaseAndCharge(task)
	if f := a.matchSucceededTask(task); f != nil {
		return f
	}
	if task.StartedMs > 0 || task.State == pb.TaskState_TASK_STATE_SUCCEEDED {
		if f := a.markJobStarted(task.JobId); f != nil {
			return f
		}
	}
	if task.State != pb.TaskState_TASK_STATE_SUCCEEDED {
		why := a.taskEndCause(task, a.reportedEndKind(task, report))
		if f := a.beginEndingAttempt(a.txn.Attempt(task.JobId, task.Epoch), why); f != nil {
			return f
		}
	} else if f := a.refreshReplicaReadiness(task.JobId); f != nil {
		return f
	}
	return a.finishAttemptIfDone(task.JobId, task.Epoch)
}

// markTasksLost marks live tasks on an unreachable node as lost. The tasks may still be running, so
// their allocations remain until the node reports that the tasks have ended or the node is removed.
func (a *applier) markTasksLost(c *pb.LoseTasks, r *pb.Result) *pb.Fault {
	node := a.txn.Node(c.NodeId)
	if node == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "there is no node %q", truncateText(c.NodeId))
	}
	if len(c.TaskIds) > maxReports {
		return limitError("split the request into smaller batches", "the command marks %d tasks as lost; the limit is %d", len(c.TaskIds), maxReports)
	}
	var affected []*pb.Task // first lost task of each attempt
	for _, id := range c.TaskIds {
		task := a.txn.Task(id)
		if task == nil || task.NodeId != c.NodeId || !state.IsTaskLive(task.State) {
			r.Ignored++
			continue
		}
		next := state.CopyTask(task)
		next.State = pb.TaskState_TASK_STATE_LOST
		next.Ready = false
		next.Reason = truncateText(c.Reason)
		next.Desired = pb.TaskDesired_TASK_DESIRED_STOP // stop the task if the node reconnects
		if f := a.txn.PutTask(next); f != nil {
			return f
		}
		a.endBilling(task)
		a.addEvent("task.lost", task.JobId, task.Id, task.NodeId, "rank %d was lost with node %s; its resources stay allocated until the node is reachable again",
			task.Rank, node.Name)
		why := newEndCause(pb.EndKind_END_KIND_NODE_FAILED, a.txn.Textf("rank %d was lost with node %s", task.Rank, node.Name)).withTask(next)
		why.nodeLost = true
		if f := a.beginEndingAttempt(a.txn.Attempt(task.JobId, task.Epoch), why); f != nil {
			return f
		}
		if f := a.finishAttemptIfDone(task.JobId, task.Epoch); f != nil {
			return f
		}
		if n := len(affected); n == 0 || affected[n-1].JobId != task.JobId || affected[n-1].Epoch != task.Epoch {
			affected = append(affected, task)
		}
	}
	for _, task := range affected {
		if f := a.claimSurvivorResources(task.JobId, task.Epoch); f != nil {
			return f
		}
	}
	return nil
}
