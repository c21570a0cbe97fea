package simagent

import (
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// task is a simulated task. The task runs until the leader stops it or the benchmark ends it.
type task struct {
	record    *pb.Task
	outputs   []*pb.OutputSpec
	worldSize int32
	report    *pb.TaskReport // the latest report; nil before the first report

	saves     uint32
	keptSteps []int64 // steps in the task's checkpoint directory, newest first
	savedAt   time.Time
}

func (t *task) isRunning() bool { return t.report.GetState() == pb.TaskState_TASK_STATE_RUNNING }

func (h *Host) sortedTasks() []*task {
	var tasks []*task
	for _, id := range slices.Sorted(maps.Keys(h.tasks)) {
		tasks = append(tasks, h.tasks[id])
	}
	return tasks
}

// runningTasks returns the job's running tasks on this host.
func (h *Host) runningTasks(jobID string) []*task {
	return slices.DeleteFunc(h.sortedTasks(), func(t *task) bool { return t.record.JobId != jobID || !t.isRunning() })
}

// Runs reports whether a task of the job is running on this host.
func (h *Host) Runs(jobID string) bool { return len(h.runningTasks(jobID)) > 0 }

// applyAssignments prepares, starts and stops tasks. A host requests a gang's list if no other node is
// its source. The host does not wait for the list, because only holdings order it to fetch content.
func (h *Host) applyAssignments(assignments []*pb.Assignment, now time.Time) {
	var reports []*pb.TaskReport
	for _, a := range assignments {
		t := h.tasks[a.Task.Id]
		if t == nil {
			t = &task{record: a.Task, outputs: a.Outputs, worldSize: a.Attempt.GetWorldSize()}
			h.tasks[a.Task.Id] = t
			if a.GangList != nil && a.GangList.Source == nil && a.Task.LocalRank == 0 {
				h.listRequests = append(h.listRequests, &pb.GangListRequest{JobId: a.Task.JobId, Epoch: a.Task.Epoch})
			}
		}
		switch {
		case t.report.GetEndedMs() != 0:
			continue
		case a.Task.Desired != pb.TaskDesired_TASK_DESIRED_RUN:
			h.setState(t, pb.TaskState_TASK_STATE_STOPPED, now)
			h.counts.Stopped++
		case a.Hold && t.report == nil:
			h.setState(t, pb.TaskState_TASK_STATE_ASSIGNED, now)
			t.report.Ready = true
		case !a.Hold && !t.isRunning():
			h.setState(t, pb.TaskState_TASK_STATE_RUNNING, now)
			t.report.Answers = a.Service != nil
		default:
			continue
		}
		reports = append(reports, t.report)
	}
	h.queueReports(&pb.Reports{Reports: reports})
}

// setState replaces the task's report, and updates the host's counts.
func (h *Host) setState(t *task, state pb.TaskState, now time.Time) {
	if t.isRunning() {
		h.counts.Running--
	}
	t.report = &pb.TaskReport{TaskId: t.record.Id, Epoch: t.record.Epoch, State: state, StartedMs: t.report.GetStartedMs()}
	if t.isRunning() {
		t.report.StartedMs = now.UnixMilli()
		h.counts.Running++
		h.counts.Started++
	} else if state != pb.TaskState_TASK_STATE_ASSIGNED {
		t.report.EndedMs = now.UnixMilli()
	}
}

// Finish makes the job's running tasks on this host publish their outputs and succeed.
func (h *Host) Finish(jobID string, now time.Time) {
	for _, t := range h.runningTasks(jobID) {
		h.queueReports(&pb.Reports{Checkpoints: t.outputReports()})
		h.setState(t, pb.TaskState_TASK_STATE_SUCCEEDED, now)
		h.queueReports(&pb.Reports{Reports: []*pb.TaskReport{t.report}})
	}
}

// FailFirstRank makes rank 0 of the job exit with an error, if the rank runs on this host.
func (h *Host) FailFirstRank(jobID string, now time.Time) {
	for _, t := range h.runningTasks(jobID) {
		if t.record.Rank == 0 {
			h.setState(t, pb.TaskState_TASK_STATE_FAILED, now)
			t.report.ExitCode = 1
			h.queueReports(&pb.Reports{Reports: []*pb.TaskReport{t.report}})
		}
	}
}
