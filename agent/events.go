package agent

import (
	"slices"

	"llmos/agent/exec"
	"llmos/agent/health"
	"llmos/agent/probe"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// eventQueueSize is the capacity of the supervisor's event queue. Senders block when it is full.
const eventQueueSize = 256

// event is a message to the supervisor loop.
type event interface {
	// apply updates the supervisor's state. It must be called only from the supervisor loop.
	apply(v *supervisor)
}

// eventQueue delivers events to the supervisor loop. It is safe for concurrent use.
type eventQueue struct {
	events chan event
	done   chan struct{} // closed when the supervisor loop exits
}

func newEventQueue() *eventQueue {
	return &eventQueue{events: make(chan event, eventQueueSize), done: make(chan struct{})}
}

// post sends an event to the supervisor loop. It returns false if the loop has exited.
func (q *eventQueue) post(n event) bool {
	select {
	case q.events <- n:
		return true
	case <-q.done:
		return false
	}
}

// Events from the session with the leader.
type (
	// desiredStateEvent carries a full or incremental update of the tasks that should run on this
	// node.
	desiredStateEvent struct{ desired *pb.Desired }
	// reportsAckedEvent lists the task reports that the servers have committed.
	reportsAckedEvent struct{ reports []*pb.TaskReport }
)

// Events from a task's goroutine.
type (
	// shimAttachedEvent indicates that the agent is connected to the task's shim.
	shimAttachedEvent struct {
		id     string
		handle *exec.Handle
	}
	// taskNeverStartedEvent indicates that the previous agent process exited before it started the
	// task.
	taskNeverStartedEvent struct{ id string }
	// shimStatusEvent carries a status update from the shim.
	shimStatusEvent struct {
		id     string
		status exec.Status
	}
	// taskSavingEvent indicates that the task has stopped running and its checkpoint or outputs are
	// being stored. The exit is posted once they are recorded.
	taskSavingEvent struct{ id string }
	// taskParkedEvent indicates that a task has ended and its processes are waiting for the next
	// attempt.
	taskParkedEvent struct {
		exit   exec.Exit
		handle *exec.Handle
	}
	// taskParkableEvent indicates that the task's program supports waiting for the next attempt.
	taskParkableEvent struct{ id string }
	// parkedProcessesExitedEvent indicates that a task's parked processes have exited.
	parkedProcessesExitedEvent struct{ id string }
	// taskExitedEvent indicates that a task has ended, possibly without having started.
	taskExitedEvent struct {
		id   string
		exit exec.Exit
	}
)

// Events from the task and device monitors.
type (
	// usageLogCreatedEvent indicates that the task's resource usage log was created.
	usageLogCreatedEvent struct{ id string }
	// usageSampleEvent carries a sample of the task's resource usage.
	usageSampleEvent struct {
		id     string
		sample *pb.Sample
	}
	// taskProgressEvent carries progress that the task reported through its API socket.
	taskProgressEvent struct {
		id       string
		progress exec.Progress
	}
	// probeStatusEvent carries a change in the probe status of a service task.
	probeStatusEvent struct {
		id     string
		status probe.Status
	}
	// taskWarningEvent sets the warning that users see for a task. An empty text clears the
	// warning.
	taskWarningEvent struct{ id, text string }
	// taskNetworkEvent sets TaskReport.network before a task starts.
	taskNetworkEvent struct {
		id      string
		network *pb.TaskNetwork
	}
	// inputWarningEvent sets TaskReport.input_warning before a task starts.
	inputWarningEvent struct{ id, text string }
	// taskViolationEvent requests that a task be killed because it exceeded its device memory grant
	// or its idle timeout.
	taskViolationEvent struct{ id, reason string }
	// devicesFailedEvent requests that tasks be stopped because of device errors.
	devicesFailedEvent struct{ orders []health.StopOrder }
	// deviceFaultCheckedEvent carries the result of checkDeviceFault. deviceFault is empty if no
	// device error caused the failure.
	deviceFaultCheckedEvent struct {
		id          string
		exit        exec.Exit
		deviceFault string
	}
	// departureEvent announces or withdraws the departure of the host.
	departureEvent struct{ departure reconcile.Departure }
	// deviceOwnerQuery requests the ID of a task that uses any of the devices. The reply is "" if
	// there is none.
	deviceOwnerQuery struct {
		devices map[string]bool
		reply   chan string
	}
)

func (e desiredStateEvent) apply(v *supervisor)       { v.applyDesiredState(e.desired) }
func (e reportsAckedEvent) apply(v *supervisor)       { v.markReportsAcked(e.reports) }
func (e shimAttachedEvent) apply(v *supervisor)       { v.handleShimAttached(e) }
func (n taskNeverStartedEvent) apply(v *supervisor)   { v.forgetUnstartedTask(n.id) }
func (e shimStatusEvent) apply(v *supervisor)         { v.handleShimStatus(e) }
func (e taskExitedEvent) apply(v *supervisor)         { v.handleTaskExit(e.id, e.exit) }
func (e probeStatusEvent) apply(v *supervisor)        { v.handleProbeStatus(e) }
func (e taskWarningEvent) apply(v *supervisor)        { v.setTaskWarning(e) }
func (e taskNetworkEvent) apply(v *supervisor)        { v.setTaskNetwork(e) }
func (e inputWarningEvent) apply(v *supervisor)       { v.setInputWarning(e) }
func (e taskViolationEvent) apply(v *supervisor)      { v.killForViolation(e) }
func (e devicesFailedEvent) apply(v *supervisor)      { v.stopTasksOnFailedDevices(e) }
func (e deviceFaultCheckedEvent) apply(v *supervisor) { v.handleDeviceFaultCheck(e) }
func (e departureEvent) apply(v *supervisor)          { v.departure = e.departure }
func (q deviceOwnerQuery) apply(v *supervisor)        { q.reply <- v.findTaskOnDevices(q.devices) }

func (e taskSavingEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil {
		v.setPhaseAndStopProbes(t, t.phase)
		t.saving = true
	}
}

func (e taskProgressEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil && t.phase != reconcile.Ended {
		t.socketMetrics = e.progress.Summarize(t.socketMetrics)
		v.handleTaskProgress(t, e.progress)
	}
}

func (e usageSampleEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil && t.phase != reconcile.Ended {
		v.updateProgress(t, func(p *pb.Progress) { p.Sample = e.sample })
	}
}

func (e usageLogCreatedEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil && t.phase != reconcile.Ended {
		v.logs.ReplicateTaskLogs(t.assignment)
	}
}

// unjournaledTaskEndedEvent reports that the kill of a task without a journal entry is complete.
type unjournaledTaskEndedEvent struct{ id string }

func (e unjournaledTaskEndedEvent) apply(v *supervisor) {
	v.unjournaled = slices.DeleteFunc(v.unjournaled, func(id string) bool { return id == e.id })
}
