package exec

import (
	"fmt"

	"llmos/agent/exec/cgroup"
	"llmos/proto/util/humanize"
	"llmos/proto/util/oomscore"
)

// cgroupLimits returns the limits for the task's cgroup.
func cgroupLimits(spec Spec) cgroup.Limits {
	return cgroup.Limits{MemoryBytes: spec.MemoryBytes, FallbackMemoryLimit: spec.FallbackMemoryLimit, NodeMemory: spec.NodeMemory, CPUMilli: spec.CPUMilli, PIDs: pidLimit(spec), Devices: cgroup.BuildDeviceRules(spec.grantedDevices(), spec.AllowedDevices)}
}

// killOnOOM fails the task on the first OOM event. It applies to tasks without a memory limit. If
// the kernel killed only one process, the remaining processes would exhaust the node's memory
// again.
func (s *shim) killOnOOM(done <-chan struct{}) {
	if s.forkThread.group.WaitForOOM(done) {
		s.handleRequest(controlRequest{Op: opFail, Reason: oomReason(s.spec), oom: true})
	}
}

// oomScore returns the task's OOM score adjustment. Tasks without a memory limit are killed first.
func oomScore(spec Spec) int {
	if spec.MemoryBytes > 0 {
		return oomscore.MemoryLimitedTask
	}
	return oomscore.UnlimitedTask
}

// pidLimit returns the maximum number of processes and threads for the task.
func pidLimit(spec Spec) int {
	if spec.PIDLimit > 0 {
		return spec.PIDLimit
	}
	return defaultPIDs
}

// exceededLimitReason describes the limit that a failed task reached, or returns "" if the task
// reached no limit. The how argument describes the exit.
func exceededLimitReason(g *cgroup.Group, spec Spec, how string) string {
	switch {
	case g.OOMKills() > 0:
		return oomReason(spec)
	case g.PIDLimitHits() > 0:
		return fmt.Sprintf("reached its limit of %d processes and threads (%s)", pidLimit(spec), how)
	}
	return ""
}

// oomReason returns the exit reason for an OOM-killed task.
func oomReason(spec Spec) string {
	if spec.MemoryBytes > 0 {
		return fmt.Sprintf("OOM killed: %s limit", humanize.LimitBytes(spec.MemoryBytes))
	}
	if spec.FallbackMemoryLimit > 0 {
		return fmt.Sprintf("OOM killed: the task sets no memory limit, and used all %s available on node %s", humanize.LimitBytes(spec.FallbackMemoryLimit), spec.NodeName)
	}
	return fmt.Sprintf("OOM killed: node %s ran out of memory, and the task sets no memory limit", spec.NodeName)
}
