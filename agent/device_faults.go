package agent

import (
	"context"
	"slices"
	"time"

	"llmos/agent/exec"
	"llmos/agent/reconcile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// This file applies device errors to tasks. A task that a device error ends is reported as stopped
// by the node, which does not consume a retry. If the task caused the error, it is reported as
// failed.

// needsDeviceFaultCheck reports whether a device error could explain the task's failure and has not
// been checked yet.
func (t *task) needsDeviceFaultCheck() bool {
	return t.deviceFault == "" && !t.atFault && !t.checkingDeviceFault && t.startedMS > 0 && len(t.assignment.GetAllocation().GetDevices()) > 0
}

// stopTasksOnFailedDevices gracefully stops the tasks that use the devices named in the stop
// orders.
func (sup *supervisor) stopTasksOnFailedDevices(n devicesFailedEvent) {
	for _, order := range n.orders {
		affected := sup.activeTasksOnDevices(order.Devices)
		if order.CausedByTask && len(affected) > 1 {
			sup.log.Warn("one of the tasks that share a device caused a device error; not stopping any task, because the responsible task will fail on its own", "tasks", affected, "reason", order.Reason)
			continue
		}
		for _, id := range affected {
			t := sup.tasks[id]
			if order.CausedByTask {
				sup.log.Warn("stopping task because it caused a device error", "task", id, "reason", order.Reason)
				t.selfInflictedFault, t.atFault = order.Reason, true
			} else {
				sup.log.Warn("stopping task after a device error; the task will be restarted", "task", id, "reason", order.Reason)
				t.deviceFault = order.Reason
			}
			t.stopAt = sup.now()
			sup.setPhaseAndStopProbes(t, reconcile.Stopping)
			if t.handle != nil {
				t.handle.Stop()
			}
		}
	}
}

// activeTasksOnDevices returns the IDs of the starting and running tasks that use any of the
// devices.
func (sup *supervisor) activeTasksOnDevices(devices map[string]bool) (ids []string) {
	for _, id := range sortedTaskIDs(sup.tasks) {
		if t := sup.tasks[id]; (t.phase == reconcile.Running || t.phase == reconcile.Starting) && t.usesAnyDevice(devices) {
			ids = append(ids, id)
		}
	}
	return ids
}

// usesAnyDevice reports whether any of the devices is allocated to the task.
func (t *task) usesAnyDevice(devices map[string]bool) bool {
	return slices.ContainsFunc(taskenv.DeviceIDs(t.assignment), func(id string) bool { return devices[id] })
}

// checkDeviceFault checks whether a device error caused the task to fail. The check queries the
// device driver, so it runs outside the supervisor loop and posts a deviceFaultCheckedEvent.
func (sup *supervisor) checkDeviceFault(t *task, e exec.Exit) {
	id, used, start := t.id(), taskenv.DeviceIDs(t.assignment), time.UnixMilli(t.startedMS)
	ended := sup.now()
	if e.EndedMS > 0 {
		ended = time.UnixMilli(e.EndedMS)
	}
	t.checkingDeviceFault = true
	sup.work.Go(func() {
		sup.post(deviceFaultCheckedEvent{id: id, exit: e, deviceFault: sup.devices.FindFailureCause(context.Background(), used, start, ended)})
	})
}

func (sup *supervisor) handleDeviceFaultCheck(n deviceFaultCheckedEvent) {
	t := sup.tasks[n.id]
	if t == nil || t.phase == reconcile.Ended {
		return
	}
	if n.deviceFault != "" {
		t.deviceFault = n.deviceFault + ", and the task failed: " + n.exit.Reason
	}
	sup.finalizeTaskExit(t, n.exit)
}

// queryTaskOnDevices returns the ID of a task that uses any of the devices, or "" if there is none.
// The query passes through the supervisor loop, so after it returns no task can start that
// Monitor.RejectionReason rejects.
func (sup *supervisor) queryTaskOnDevices(ctx context.Context, devices map[string]bool) (taskID string, err error) {
	n := deviceOwnerQuery{devices: devices, reply: make(chan string, 1)}
	if !sup.post(n) {
		return "", context.Canceled
	}
	select {
	case taskID = <-n.reply:
		return taskID, nil
	case <-sup.done:
		return "", context.Canceled
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

func (sup *supervisor) findTaskOnDevices(devices map[string]bool) string {
	for _, id := range sortedTaskIDs(sup.tasks) {
		if t := sup.tasks[id]; (t.phase != reconcile.Ended || t.parked != nil) && t.usesAnyDevice(devices) {
			return id
		}
	}
	return ""
}

func (sup *supervisor) setTaskWarning(n taskWarningEvent) {
	t := sup.tasks[n.id]
	if t == nil || t.phase == reconcile.Ended || t.progress.GetWarning() == n.text {
		return
	}
	// Log only the first warning, because the usage figure in the text changes with every poll.
	if n.text != "" && t.progress.GetWarning() == "" {
		sup.log.Warn("task warning", "task", n.id, "warning", n.text)
	}
	sup.updateProgress(t, func(p *pb.Progress) { p.Warning = n.text })
}
