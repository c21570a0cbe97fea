package agent

import (
	"strings"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/container"
	"llmos/agent/probe"
	"llmos/agent/reconcile"
	"llmos/agent/taskapi"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/taskconventions"
)

// task is the supervisor's record of one task. Only the supervisor loop accesses it. The task's
// goroutine sends events instead.
type task struct {
	assignment          *pb.Assignment
	phase               reconcile.Phase
	stopAt              time.Time
	killed              bool
	killedAt            time.Time
	resultWait          resultWait
	released            bool // the task waited for its gang and was told to start
	adopting            bool // the task is from a previous agent process and its state is still unknown
	unreported          bool
	acked               bool
	startedMS           int64
	exit                *exec.Exit
	handle              *exec.Handle
	cgroup              string       // empty if the task has no cgroup or it is not known yet
	cancelStaging       func()       // cancels staging of the task's content; nil for an adopted task
	saving              bool         // the task has stopped running and its checkpoint or outputs are being stored
	deviceFault         string       // device error that ended the task, if any
	atFault             bool         // the task is being ended for a violation or an error that it caused
	selfInflictedFault  string       // device error that the task caused and is being stopped for, if any
	checkingDeviceFault bool         // checkDeviceFault is in progress
	probeStatus         probe.Status // set only for rank 0 of a service replica
	// image resolved while waiting for the gang; nil if unresolved or no container is used.
	image           *container.ResolvedImage
	network         *pb.TaskNetwork // nil if the task uses the node's defaults
	inputWarning    string
	parking         *taskapi.ParkingSlot // nil if the task's processes cannot be parked
	parkable        bool                 // the task is rank 0 and its program supports parking
	parkRequestedAt time.Time            // time at which the program was asked to park
	parked          *exec.Handle         // handle of the parked processes; nil if there are none
	progress        *pb.Progress         // latest progress for the servers; nil before the first update

	peerHosts peerHostsState

	gpuMeter *gpuMeter // nil before the first utilization sample

	warnedAtMS int64 // Assignment.warning_at_ms of the last warning that was sent

	updater       *weightsUpdater   // nil unless the task runs with weights that can change
	weightsReport *pb.WeightsReport // nil before the updater's first event

	// A task reports metrics in its output, through its API socket, or both.
	printedMetrics, socketMetrics *taskconventions.MetricSummary
	trainer                       *exec.TrainerProgress // nil unless the task prints like a Hugging Face Trainer
	reportsSteps                  bool                  // the task itself has reported a step
}

// metrics returns the summary of all metrics that the task has reported, or nil.
func (t *task) metrics() *pb.MetricSummary {
	rank := t.assignment.GetTask().GetRank()
	earlier, later := runmetrics.ToProto(t.socketMetrics, rank), runmetrics.ToProto(t.printedMetrics, rank)
	if earlier.GetStep() > later.GetStep() {
		earlier, later = later, earlier
	}
	summary := runmetrics.WithAutomatic(runmetrics.Merge(earlier, later), t.autoMetrics())
	if summary != nil {
		summary.BestModel = t.bestModel()
	}
	return summary
}

func (t *task) id() string { return t.assignment.GetTask().GetId() }

// buildReport returns the task's status report for the servers.
func (t *task) buildReport() *pb.TaskReport {
	r := &pb.TaskReport{TaskId: t.id(), Epoch: t.assignment.GetTask().GetEpoch(),
		State: pb.TaskState_TASK_STATE_RUNNING, StartedMs: t.startedMS, Answers: t.isServing(), Listens: t.parkable && t.phase == reconcile.Running,
		Weights: t.weightsReport, Network: t.network, InputWarning: t.inputWarning}
	if !r.Answers && needsProbes(t.assignment) {
		r.Reason = t.unreadyReason()
	}
	if t.isWaitingForGang() {
		r.State, r.Ready = pb.TaskState_TASK_STATE_ASSIGNED, t.phase == reconcile.Ready
		r.Image = t.resolvedImage()
	}
	if t.phase != reconcile.Ended || t.exit == nil {
		return r
	}
	e := t.exit
	r.State = taskStateByExitState[e.State]
	r.Reason = e.Reason
	r.EndKind = failureKind(e)
	r.ExitCode, r.Signal = int32(e.Code), int32(e.Signal)
	r.StartedMs, r.EndedMs = e.StartedMS, e.EndedMS
	r.ResumeFailed = e.ResumeFailed
	r.Blameless = e.Blameless && e.State == exec.Failed
	r.Unkept = e.UnsavedResults
	r.OutputMissing = e.OutputMissing && !e.Blameless
	r.FilesNotice = e.FilesNotice
	r.SavesStored = e.SavesStored
	r.ProgramFailed = e.ProgramFailed
	r.Metrics = t.metrics()
	r.GpuMeter = t.gpuMeter.finalReading(e.EndedMS)
	if e.NoIntactCopy {
		r.BadCopyNodeIds = append(strings.Fields(e.BadCopyNodes), t.assignment.GetTask().GetNodeId())
	}
	return r
}

// failureKind returns how a task failed through its job's own fault. For any other exit, the
// report's state and its blameless flag determine the kind.
func failureKind(e *exec.Exit) pb.EndKind {
	switch {
	case e.State != exec.Failed || e.Blameless:
		return pb.EndKind_END_KIND_UNSPECIFIED
	case e.OOMKilled:
		return pb.EndKind_END_KIND_OUT_OF_MEMORY
	case e.StatusOnly:
		return pb.EndKind_END_KIND_PROGRAM_FAILED
	case e.StartedMS == 0:
		return pb.EndKind_END_KIND_START_FAILED
	}
	return pb.EndKind_END_KIND_TASK_FAILED
}

// isWaitingForGang reports whether the task's program is certainly held until the rest of the gang
// is ready. It returns false for an adopted task until the shim has sent a status.
func (t *task) isWaitingForGang() bool {
	return t.assignment.GetHold() && !t.released && !t.adopting && t.startedMS == 0
}

var taskStateByExitState = map[exec.ExitState]pb.TaskState{
	exec.Succeeded: pb.TaskState_TASK_STATE_SUCCEEDED, exec.Failed: pb.TaskState_TASK_STATE_FAILED,
	exec.Stopped: pb.TaskState_TASK_STATE_STOPPED, exec.Lost: pb.TaskState_TASK_STATE_LOST,
}

// observedState returns the task's state as input for reconcile.Plan.
func (t *task) observedState() reconcile.ObservedTask {
	return reconcile.ObservedTask{Assignment: t.assignment, Phase: t.phase, StopAt: t.stopAt, Killed: t.killed, Released: t.released,
		Unreported: t.unreported, Acknowledged: t.acked,
		Parkable: t.parking.HasWatcher(), ParkRequestedAt: t.parkRequestedAt, Parked: t.parked != nil, NotReusable: t.deviceFault != "" || t.atFault}
}
