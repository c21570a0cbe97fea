package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/content/save"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/hooks"
	"llmos/agent/nodestatus"
	"llmos/agent/ondemand"
	"llmos/agent/reconcile"
	"llmos/agent/taskapi"
	"llmos/agent/taskenv"
	"llmos/agent/volume"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// adoptRetryDelay is the delay between attempts to adopt a task.
const adoptRetryDelay = 500 * time.Millisecond

// shutdownSignalDelay is how long the agent withholds the exit of a task whose shim received
// SIGTERM. If the host is shutting down, the agent stops in that time, and the agent of the next
// boot attributes the exit to the shutdown.
const shutdownSignalDelay = 2 * time.Second

// taskRunner holds the dependencies of a task's goroutine.
type taskRunner struct {
	site     taskenv.Site
	driver   *exec.Driver
	content  *content.Manager
	restorer *restore.Restorer
	results  *save.Results
	volumes  *volume.Manager
	secrets  *secretProvider
	leases   *leaseRelay
	paths    *pathGuard
	wait     *resultWait
	hooks    *hooks.Manager // nil disables the prolog and the epilog
	now      func() time.Time
	post     func(event) bool // returns false if the supervisor loop has exited
	warn     func(msg string, args ...any)
	devices  *nodestatus.Monitor  // nil disables device, disk and firewall checks
	taskAPI  *taskapi.Server      // nil disables the task's API socket
	parking  *taskapi.ParkingSlot // nil if the task's processes cannot be parked

	inherited        bool // the task was started by an earlier agent of a portable data directory
	startsOnFullDisk bool // the task was admitted so that it can delete the files of a volume

	hookSiblings []*pb.Assignment            // see supervisor.hookSiblings; set only for a task that is starting
	diskClaim    func(context.Context) error // see supervisor.newDiskClaim; may be nil

	restored *restore.Mount            // serves the task's on-demand files; may be nil
	renames  *checkpoint.RenameWatcher // watches the checkpoint directory since before the task started; may be nil
}

// startTask runs the start stages for a journaled task, and then monitors it. No other function
// starts a task in a shim. limits are the memory limits of the node's other tasks. stagingCtx
// derives from ctx and is canceled if the task is stopped before it has a shim.
func (r taskRunner) startTask(ctx, stagingCtx context.Context, a *pb.Assignment, localWorld int, limits []int64) {
	s := &taskStart{taskRunner: r, assignment: a, localWorld: localWorld, otherLimits: limits, agentCtx: ctx}
	s.outputLeases = r.results.NewOutputLeases(ctx, a)
	defer s.outputLeases.Close()
	if err := s.runStages(stagingCtx, startStages); err != nil {
		s.close()
		r.reportStartFailure(ctx, stagingCtx, s.taskID(), err)
		return
	}
	defer s.close()
	s.monitorTask(ctx, a, s.handle, s.socket, false)
}

// reportStartFailure records the exit of a task that err prevented from starting.
func (r taskRunner) reportStartFailure(ctx, stagingCtx context.Context, id string, err error) {
	noCopy, resumeFailed := errors.AsType[*content.NoIntactCopyError](err)
	switch {
	case ctx.Err() != nil:
		// The agent is shutting down. The next agent process detects that the task never started.
	case resumeFailed:
		r.recordAndPostExit(ctx, id, exec.Exit{State: exec.Stopped, ResumeFailed: true, NoIntactCopy: true, BadCopyNodes: strings.Join(noCopy.SourceIDs, " "), Reason: err.Error()})
	case stagingCtx.Err() != nil:
		r.recordAndPostExit(ctx, id, exec.Exit{State: exec.Stopped, Reason: "stopped before it was started"})
	default:
		r.recordAndPostExit(ctx, id, exec.Exit{State: exec.Failed, Code: exec.ExitCannotStart, Blameless: starterror.Classify(err).Source != starterror.Job,
			Reason: fmt.Sprintf("the task could not be started on node %s: %v", r.site.NodeName, err)})
	}
}

// adoptTask determines the state of a task journaled by a previous agent process and resumes
// monitoring it. thisBoot is true if the host has not rebooted since then.
func (r taskRunner) adoptTask(ctx context.Context, a *pb.Assignment, thisBoot bool) {
	id := a.GetTask().GetId()
	outputLeases := r.results.NewOutputLeases(ctx, a)
	outputLeases.Adopt()
	defer outputLeases.Close()
	if thisBoot && r.driver.IsUnclaimed(ctx, r.site.TaskDir(id)) {
		// The task starts over with its prolog, so the epilog first cleans up after the earlier prolog.
		if r.hooks.RunEpilog(ctx, id, exec.Exit{State: exec.Stopped}, func() {}); ctx.Err() != nil {
			return
		}
		err := ondemand.Mount{TaskDir: r.site.TaskDir(id)}.Remove()
		if err == nil {
			err = exec.RemoveTaskDir(r.site.TaskDir(id)) // also removes staged content
		}
		if err == nil {
			r.post(taskNeverStartedEvent{id})
			return
		}
		r.warn("failed to reset a task that was still starting when the agent stopped", "task", id, "error", err)
	}
	r.restored = r.restorer.ServeMount(a)
	defer r.restored.Close()
	for {
		// A task without a directory has no shim, but AdoptTask needs the directory for the claim
		// that prevents a later start.
		h, err := (*exec.Handle)(nil), r.site.MakeTaskDir(id)
		if err == nil {
			h, err = r.driver.AdoptTask(ctx, r.site.TaskDir(id))
		}
		if err == nil {
			socket := r.taskAPI.OpenSocket(a)
			defer socket.Close()
			r.monitorTask(ctx, a, h, socket, true)
			return
		}
		if ctx.Err() != nil {
			return
		}
		if exit, isFinal := r.exitFromShimError(err, true); isFinal {
			r.recordAndPostExit(ctx, id, r.withWrittenFilesSaved(ctx, a, exit))
			return
		}
		r.warn("failed to adopt task; retrying", "task", id, "error", err)
		if ctxtime.Sleep(ctx, adoptRetryDelay) != nil {
			return
		}
	}
}

// killAndWait kills the processes of an unmonitored task and waits for them to exit.
func (r taskRunner) killAndWait(ctx context.Context, id string) {
	h, err := r.driver.AdoptTask(ctx, r.site.TaskDir(id))
	if err == nil {
		h.Kill()
		defer h.Detach()
		for open := true; open; {
			select {
			case <-ctx.Done():
				return
			case _, open = <-h.Updates():
			}
		}
		return
	}
	if exit, isFinal := r.exitFromShimError(err, true); isFinal {
		exit.TaskID, exit.EndedMS = id, r.now().UnixMilli()
		err = r.site.RecordExit(id, exit)
	}
	if err != nil {
		r.warn("failed to kill an untracked task", "task", id, "error", err)
	}
}

// recordNeverStarted records that the task will never be started.
func (r taskRunner) recordNeverStarted(ctx context.Context, id, reason string) {
	r.recordAndPostExit(ctx, id, exec.Exit{State: exec.Stopped, Reason: reason})
}

// exitFromShimError converts a shim error to an exit for a task that has no exit record. It returns
// false if err is not final. adopted distinguishes a task found after an agent restart, which is
// lost, from a task whose shim failed while this agent monitored it.
func (r taskRunner) exitFromShimError(err error, adopted bool) (exec.Exit, bool) {
	switch {
	case errors.Is(err, exec.ErrStartAborted):
		return exec.Exit{State: exec.Stopped, Reason: "stopped before it was started"}, true
	case errors.Is(err, exec.ErrNotStarted) && !adopted:
		return exec.Exit{State: exec.Failed, Code: exec.ExitCannotStart, Blameless: true,
			Reason: fmt.Sprintf("the task could not be started on node %s: %v", r.site.NodeName, err)}, true
	case errors.Is(err, exec.ErrNotStarted):
		return exec.Exit{State: exec.Lost, Reason: fmt.Sprintf("the agent on node %s exited before the task was started", r.site.NodeName)}, true
	case errors.Is(err, exec.ErrShimDied) && adopted:
		return exec.Exit{State: exec.Lost, Reason: fmt.Sprintf("node %s lost the task while its agent was not running", r.site.NodeName)}, true
	case errors.Is(err, exec.ErrShimDied):
		return exec.Exit{State: exec.Failed, Code: exec.ExitCannotStart,
			Reason: fmt.Sprintf("the task was killed because its shim process on node %s was killed", r.site.NodeName)}, true
	}
	return exec.Exit{}, false
}

// monitorTask forwards the shim's status updates and stores the task's checkpoints until the task
// ends. It posts the exit only after the final checkpoint is recorded. If ctx is canceled first, it
// detaches and leaves the task running.
func (r taskRunner) monitorTask(ctx context.Context, a *pb.Assignment, h *exec.Handle, socket *taskapi.TaskSocket, adopted bool) {
	id := a.GetTask().GetId()
	defer h.Detach()
	var saver *save.Saver
	defer func() { saver.Stop() }()
	startLease, stopLease := r.leases.relayForTask(a, r.site.TaskDir(id))
	defer stopLease()
	// The task was parked under a previous agent process.
	if end := r.parking.LoadParkedExit(); end != nil && !exec.HasExited(r.site.TaskDir(id)) {
		r.waitWhileParked(ctx, h, *end)
		return
	}
	if !r.post(shimAttachedEvent{id, h}) {
		return
	}
	readFailed := r.restored.Failed()
	for taken := r.parking.Joined(); ; {
		select {
		case <-ctx.Done():
			return
		case <-readFailed:
			readFailed = nil
			h.KillAndFail("cannot read the restored checkpoint files") // excuseRestoreFailure adds the cause
		case <-taken:
			taken = nil
			r.post(taskParkableEvent{id})
		case end := <-r.parking.ParkRequests():
			saver = r.ensureCheckpointSaver(ctx, a, saver)
			stopLease()
			endLease(a, r.site.TaskDir(id))
			r.parkProcesses(ctx, a, h, saver, end)
			return
		case <-r.parking.JoinTimedOut():
			r.parking.RejectParking()
			h.KillAndFail(fmt.Sprintf("the process reused from the previous attempt did not join the new attempt within %s", reconcile.ParkTimeout))
		case status, open := <-h.Updates():
			if !open || status.Exit != nil {
				saver = r.repairRestoreMount(saver)
			}
			if !open && errors.Is(h.Err(), exec.ErrStartAborted) {
				r.recordNeverStarted(ctx, id, "stopped before it was started")
				return
			}
			if !open {
				saver = r.ensureCheckpointSaver(ctx, a, saver)
				r.saveFinalCheckpoint(ctx, a, saver)
				if exit, isFinal := r.exitFromShimError(h.Err(), adopted); isFinal {
					r.recordAndPostExit(ctx, id, r.withWrittenFilesSaved(ctx, a, exit))
				} else {
					r.recordAndPostExit(ctx, id, exec.Exit{State: exec.Lost, Reason: fmt.Sprintf("cannot read the task's exit status on node %s: %v", r.site.NodeName, h.Err())})
				}
				return
			}
			status = r.translateShimStatus(a, h, status)
			if status.Identity != nil {
				socket.MarkTaskStarted()
				startLease()
			}
			// The task's working directory exists now.
			if status.Identity != nil || status.Exit != nil {
				saver = r.ensureCheckpointSaver(ctx, a, saver)
			}
			saver.Announce(status.Checkpoints)
			if status.Exit != nil && status.Exit.StartedMS > 0 {
				r.saveFinalCheckpoint(ctx, a, saver)
			}
			if e := status.Exit; e != nil && e.ShimTerminated && !e.Blameless {
				if ctxtime.Sleep(ctx, shutdownSignalDelay) != nil {
					return
				}
				if r.site.Node != nil && r.site.Node().GetDeparture() != nil {
					status.Exit = new(exec.ExcuseTermination(*e))
				}
			}
			if status.Exit != nil {
				end := r.runExitStages(ctx, a, saver, *status.Exit)
				status.Exit = r.recordExitIfParkable(id, end)
			}
			if ctx.Err() != nil || !r.post(shimStatusEvent{id, status}) || status.Exit != nil {
				return
			}
		}
	}
}

// ensureCheckpointSaver returns existing if it is not nil, and otherwise starts a saver. It returns
// nil if the job does not use checkpoints.
func (r taskRunner) ensureCheckpointSaver(ctx context.Context, a *pb.Assignment, existing *save.Saver) *save.Saver {
	if existing != nil {
		return existing
	}
	return save.Start(ctx, r.content, a, r.renames)
}

// repairRestoreMount mounts the on-demand files of an ended task again if necessary. It then returns nil,
// because the saver has the old mount open. Otherwise it returns saver.
func (r taskRunner) repairRestoreMount(saver *save.Saver) *save.Saver {
	if !r.restored.NeedsRepair() {
		return saver
	}
	saver.Stop()
	r.restored.Repair()
	return nil
}

// saveFinalCheckpoint stores any checkpoint that the task saved before it ended.
func (r taskRunner) saveFinalCheckpoint(ctx context.Context, a *pb.Assignment, saver *save.Saver) {
	if saver == nil {
		return
	}
	r.post(taskSavingEvent{a.GetTask().GetId()})
	if err := r.readResults(ctx, a, saver.NeedsWorkdir, func(context.Context) { saver.Finish() }); err != nil {
		saver.Abandon(err)
	}
}

// recordAndPostExit records the exit of a task that has no shim to record it, runs the task's
// epilog, and notifies the supervisor loop.
func (r taskRunner) recordAndPostExit(ctx context.Context, id string, e exec.Exit) {
	e.TaskID, e.EndedMS = id, r.now().UnixMilli()
	if err := r.site.RecordExit(id, e); err != nil {
		r.warn("failed to record the task's exit status", "task", id, "error", err)
	}
	if r.runPendingEpilog(ctx, id, e); ctx.Err() == nil {
		r.post(taskExitedEvent{id, e})
	}
}
