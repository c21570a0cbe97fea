package agent

import (
	"context"

	"google.golang.org/protobuf/proto"

	"llmos/agent/content/save"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/hooks"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// This file handles parked processes, which outlive their task to be reused by the next attempt.
// See agent/taskapi/DESIGN.md.

// newTaskRunner returns the runner for t's goroutine. It registers a parking slot if t's processes
// can be parked.
func (sup *supervisor) newTaskRunner(t *task) taskRunner {
	r := sup.runner
	t.resultWait.merge = make(chan *pb.OutputMerge, 1)
	t.resultWait.writersEnded = make(chan struct{}, 1)
	r.wait = &t.resultWait
	if sup.site.CanParkProcesses(t.assignment) {
		t.parking = sup.taskAPI.Parking().Register(t.id(), sup.site.RecordDir(t.id()), reconcile.ParkTimeout)
		r.parking = t.parking
	}
	return r
}

func (e taskParkedEvent) apply(v *supervisor) {
	if t := v.tasks[e.exit.TaskID]; t != nil {
		t.parked = e.handle
		v.handleTaskExit(t.id(), e.exit)
	}
}

// apply reports to the servers that rank 0 is parkable. The servers create spares for a gang only
// after that report.
func (e taskParkableEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil && t.assignment.GetTask().GetRank() == 0 {
		t.parkable, t.unreported = true, t.unreported || t.phase == reconcile.Running
	}
}

func (e parkedProcessesExitedEvent) apply(v *supervisor) {
	if t := v.tasks[e.id]; t != nil {
		t.parked = nil
	}
}

// releaseHeldTask starts the program of a task that was waiting for its gang.
func (sup *supervisor) releaseHeldTask(t *task) {
	if sup.site.HasInheritedProcesses(t.id()) {
		t.handle.ContinueAsTask(sup.site.RecordDir(t.id()))
		return
	}
	t.handle.Release()
}

// transferParkedProcesses transfers the parked processes of old to the task next and returns the
// function that starts that task. The transfer runs in the supervisor loop because old may be
// cleaned up immediately afterwards.
func (sup *supervisor) transferParkedProcesses(old *task, next *pb.Task, r taskRunner) func(ctx, stagingCtx context.Context, a *pb.Assignment, localWorld int, limits []int64) {
	id := next.GetId()
	oldPeerHosts := old.peerHosts
	err := sup.site.TransferProcessDir(old.id(), id)
	if err == nil {
		sup.log.Info("task is reusing the processes of a previous task", "task", id, "from", old.id())
		old.parked, sup.needsReconcile = nil, true
		old.parking.MarkTransferred()
		r.hooks.TransferEpilog(old.id(), id, hooks.AttemptKey(next))
	}
	return func(ctx, stagingCtx context.Context, a *pb.Assignment, localWorld int, _ []int64) {
		if err != nil {
			r.reportStartFailure(ctx, stagingCtx, id, starterror.Wrap(starterror.Node, false, err))
			return
		}
		oldPeerHosts.waitForUpdate() // both tasks write to the same directory
		r.startWithParkedProcesses(ctx, stagingCtx, a, localWorld)
	}
}

// parkProcesses ends a task whose program has left its attempt. It stores the final checkpoint,
// records the exit, and then monitors the parked processes.
func (r taskRunner) parkProcesses(ctx context.Context, a *pb.Assignment, h *exec.Handle, saver *save.Saver, end exec.Exit) {
	id := a.GetTask().GetId()
	r.saveFinalCheckpoint(ctx, a, saver)
	saver.Stop()
	end, err := r.parking.RecordParkedExit(end, r.now())
	if err != nil { // Without the record, the next agent process would treat the task as running.
		r.warn("failed to record the task's exit status", "task", id, "error", err)
		h.Kill()
	}
	r.waitWhileParked(ctx, h, end)
}

func (r taskRunner) waitWhileParked(ctx context.Context, h *exec.Handle, end exec.Exit) {
	if r.post(taskParkedEvent{end, h}) && r.parking.WaitWhileParked(ctx, h) {
		if r.runPendingEpilog(ctx, end.TaskID, end); ctx.Err() == nil {
			r.post(parkedProcessesExitedEvent{end.TaskID})
		}
	}
}

// startWithParkedProcesses is like startTask for a task that inherited parked processes. The
// processes already have the task's inputs and secrets.
func (r taskRunner) startWithParkedProcesses(ctx, stagingCtx context.Context, a *pb.Assignment, localWorld int) {
	id := a.GetTask().GetId()
	s := &taskStart{taskRunner: r, assignment: a, localWorld: localWorld, agentCtx: ctx}
	s.outputLeases = r.results.NewOutputLeases(ctx, a)
	defer s.outputLeases.Close()
	defer s.close()
	err := s.runStages(stagingCtx, inheritedStartStages)
	if err != nil && ctx.Err() == nil {
		r.killAndWait(ctx, id)
	}
	var h *exec.Handle
	if err == nil {
		h, err = r.driver.AdoptTask(ctx, r.site.TaskDir(id))
	}
	if err != nil {
		r.reportStartFailure(ctx, stagingCtx, id, err)
		return
	}
	s.monitorTask(ctx, a, h, s.socket, false)
}

// inheritedStartStages is like startStages for a task that inherited parked processes.
var inheritedStartStages = []startStage{
	(*taskStart).openSocket,
	(*taskStart).waitForPaths,
	abandonable((*taskStart).leaseOutputs, (*taskStart).recordEarlierFiles),
	abandonable((*taskStart).stageInherited, (*taskStart).waitForSelfTests, (*taskStart).watchCheckpointDir),
	(*taskStart).writeAttemptHosts,
	(*taskStart).writePeerHosts,
	(*taskStart).writeNextAttemptEnv,
}

func (s *taskStart) stageInherited(ctx context.Context) (err error) {
	if s.spec, err = s.site.PrepareInherited(s.assignment, s.localWorld); err != nil {
		return err
	}
	bare := proto.CloneOf(s.assignment)
	bare.Inputs = nil
	if err := s.restorer.StageTaskContent(ctx, bare, &s.spec); err != nil {
		return err
	}
	return s.site.ChownToTaskUser(s.assignment, s.spec.OwnedPaths)
}

func (s *taskStart) writeNextAttemptEnv(context.Context) error {
	return s.parking.WriteNextAttemptEnv(s.spec.Env)
}

// translateShimStatus converts a shim's status, which describes processes that may span several
// attempts, to the status of this task.
func (r taskRunner) translateShimStatus(a *pb.Assignment, h *exec.Handle, status exec.Status) exec.Status {
	id := a.GetTask().GetId()
	inherited := r.site.HasInheritedProcesses(id)
	status, ok := r.parking.TranslateStatus(status, inherited)
	if !ok {
		h.Kill()
		return exec.Status{}
	}
	if inherited && status.Ready && !a.GetHold() { // the task does not wait for its gang
		h.ContinueAsTask(r.site.RecordDir(id))
		status.Ready = false
	}
	return status
}

// recordExitIfParkable records the exit of a parkable task and returns the exit. The shim's own
// record covers only the processes, which may span several tasks.
func (r taskRunner) recordExitIfParkable(id string, end exec.Exit) *exec.Exit {
	if r.parking != nil {
		if err := r.site.RecordExit(id, end); err != nil {
			r.warn("failed to record the task's exit status", "task", id, "error", err)
		}
	}
	return &end
}
