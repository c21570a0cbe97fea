package agent

import (
	"encoding/json"
	"log/slog"
	"net"
	"path/filepath"
	"slices"

	"llmos/agent/probe"
	"llmos/agent/reconcile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/transport/datadir"
)

// This file tracks the readiness of service tasks. Package probe computes the status, and each
// change is sent to the servers in a task report. The status is also saved in the task directory. A
// replica keeps serving while the agent is down, so the next agent process must not treat the
// replica as newly started.

// probeStatusFile is the file in the task directory that stores the probe status. It exists once
// the task has passed its startup probe.
const probeStatusFile = "answers.json"

// storedProbeStatus is the content of probeStatusFile.
type storedProbeStatus struct {
	Started bool `json:"started"`
	Ready   bool `json:"ready"`
}

// newTaskProbeScheduler returns a probe scheduler that saves status changes and posts them to the
// supervisor. host is the node's advertised host.
func newTaskProbeScheduler(s taskenv.Site, host string, post func(event) bool, log *slog.Logger) *probeScheduler {
	hosts := probeHosts(host, s.Host, resolveLocalIPs)
	if !net.ParseIP(s.Host).IsLoopback() && !slices.Contains(hosts, loopbackAddr) {
		hosts = append(hosts, loopbackAddr) // a replica's guard also tries this address
	}
	return newProbeScheduler(hosts, func(id string, prev, status probe.Status) {
		// Save the change before reporting it.
		if prev.Started != status.Started || prev.Ready != status.Ready {
			if err := saveProbeStatus(s.TaskDir(id), status); err != nil {
				log.Warn("failed to save the task's probe status", "task", id, "error", err)
			}
		}
		post(probeStatusEvent{id, status})
	})
}

func saveProbeStatus(dir string, status probe.Status) error {
	data, err := json.Marshal(storedProbeStatus{Started: status.Started, Ready: status.Ready})
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, probeStatusFile), data, 0o600)
}

// loadProbeStatus returns the probe status saved by a previous agent process.
func loadProbeStatus(dir string) probe.Status {
	var stored storedProbeStatus
	if found, err := datadir.ReadJSON(filepath.Join(dir, probeStatusFile), &stored); err != nil || !found {
		return probe.Status{}
	}
	return probe.Status{Started: stored.Started, Ready: stored.Ready}
}

// needsProbes reports whether the task is probed, which applies to rank 0 of a service replica.
func needsProbes(a *pb.Assignment) bool { return a.GetService() != nil && a.GetTask().GetRank() == 0 }

// isServing reports whether the task is ready to serve. A probed task must be ready, and other
// ranks only need to be running. A stopping task is never serving. A task that is being adopted
// keeps its last known status.
func (t *task) isServing() bool {
	switch {
	case t.assignment.GetService() == nil, t.saving, t.phase == reconcile.Stopping, t.phase == reconcile.Ended:
		return false
	case needsProbes(t.assignment):
		return t.probeStatus.Ready
	}
	return t.phase == reconcile.Running || t.adopting
}

// unreadyReason returns why a probed task is not serving, or "" if it has not been probed yet.
func (t *task) unreadyReason() string {
	if t.probeStatus.UnreadyReason == "" && t.phase == reconcile.Stopping {
		return "the task is stopping"
	}
	return t.probeStatus.UnreadyReason
}

// startProbes starts probing a running task if the task needs probes.
func (sup *supervisor) startProbes(t *task) {
	if !needsProbes(t.assignment) {
		return
	}
	ports := taskenv.NamedPorts(t.assignment)
	plan := probe.NewPlan(t.assignment.GetService(), t.assignment.GetRole(), func(name string) int { return ports[name] })
	sup.probes.addTask(t.id(), sup.site.TaskDir(t.id()), plan, t.probeStatus)
}

// setPhaseAndStopProbes sets the phase of an ending task and stops its probes and weight updates. If the task was
// serving, it schedules an immediate report to the servers.
func (sup *supervisor) setPhaseAndStopProbes(t *task, phase reconcile.Phase) {
	wasServing := t.isServing()
	t.phase = phase
	if needsProbes(t.assignment) {
		sup.probes.removeTask(t.id())
	}
	if t.updater != nil {
		t.updater.stop()
	}
	if wasServing {
		t.unreported, sup.needsReconcile = true, true
	}
}

// handleProbeStatus records a task's probe status. A task whose probes have failed for good is
// stopped gracefully and marked as failed.
func (sup *supervisor) handleProbeStatus(n probeStatusEvent) {
	t := sup.tasks[n.id]
	if t == nil || t.phase != reconcile.Running {
		return
	}
	prev := t.probeStatus
	t.probeStatus = n.status
	if prev.Ready != n.status.Ready {
		t.unreported = true
		sup.log.Info("task readiness changed", "task", n.id, "ready", n.status.Ready, "reason", n.status.UnreadyReason)
	}
	if prev.UnreadyReason != n.status.UnreadyReason {
		sup.updateProgress(t, func(p *pb.Progress) { p.Unready = n.status.UnreadyReason })
	}
	if n.status.FailureReason != "" && t.handle != nil {
		sup.log.Warn("killing task after a failed probe", "task", n.id, "reason", n.status.FailureReason)
		sup.failRunningTask(t, n.status.FailureReason)
	}
}

// failRunningTask stops a task that has a shim gracefully, and marks the task as failed.
func (sup *supervisor) failRunningTask(t *task, reason string) {
	sup.setPhaseAndStopProbes(t, reconcile.Stopping)
	t.stopAt = sup.now() // atFault stays false, so a device error can still excuse the failure
	t.handle.StopAndFail(reason)
}
