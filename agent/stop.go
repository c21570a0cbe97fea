package agent

import pb "llmos/proto/llmos/v1"

// stopTask tells the shim to stop the task. If another task of the gang has failed, this task may
// hang in a collective operation, so its grace period applies only while it is saving a checkpoint.
func (sup *supervisor) stopTask(t *task) {
	attempt := t.assignment.GetAttempt()
	if desired := sup.desired[t.id()]; desired != nil {
		attempt = desired.GetAttempt()
	}
	if attempt.GetEviction() == pb.EvictionKind_EVICTION_KIND_HUNG {
		t.handle.StopHung()
		return
	}
	if cause := attempt.GetCauseTask(); cause != "" && cause != t.id() && !attempt.GetPreempted() {
		t.handle.StopAfterPeerFailure()
		return
	}
	t.handle.Stop()
}

// forceKill kills a task whose shim has not done so after the grace period. The shim may be blocked,
// so the agent also kills the task's processes directly.
func (sup *supervisor) forceKill(t *task) {
	t.handle.Kill()
	dir := sup.site.TaskDir(t.id())
	sup.work.Go(func() { sup.driver.KillProcesses(dir) })
}
