package exec

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
	"llmos/proto/util/backoff"
)

// handleRequest dispatches a control request without waiting for the task. A request that arrives
// before the task runs stays queued.
func (s *shim) handleRequest(o controlRequest) {
	target := s.stopCh
	switch o.Op {
	case opStop:
		if o.PeerFailed {
			s.peerFailed.Store(true)
			s.hung.Store(o.Hung)
		}
		if s.lease.Load().Expired() { // a replacement may be running, so allow no time to write a conflicting checkpoint
			target = s.killCh
		}
	case opRelease:
		target = s.releaseCh
	case opReloadHosts:
		s.egress.reload(s.dir)
		return
	case opContinueAsTask:
		s.egress.reload(s.dir)
		s.continueAsTask(o.RecordDir)
		return
	case opKill:
		target = s.killCh
	case opFail:
		select {
		case s.failCh <- o:
		default:
		}
		return
	}
	select {
	case target <- struct{}{}:
	default: // the same request is already queued
	}
}

// stopCause records the requests and events that ended a task.
type stopCause struct {
	stopRequested bool   // a stop was requested before the first process exited
	failReason    string // reason of a fail request that preceded any stop request
	graceful      bool   // the fail request was graceful, so even exit code 0 is a failure
	oom           bool   // the fail request was caused by an OOM kill
	blameless     bool   // see controlRequest.Blameless
	hadLeftovers  bool   // other processes outlived the first process
}

// recordFailure records a fail request.
func (c *stopCause) recordFailure(reason controlRequest) {
	c.failReason, c.graceful, c.oom = reason.Reason, c.graceful || reason.Graceful, reason.oom
	c.blameless = reason.Blameless
}

// waitForRelease reports the task as ready and blocks until the agent releases the task, if the
// spec requires that. A stop, kill or fail request results in errStoppedBeforeStart.
func (s *shim) waitForRelease() (o stopCause, startErr *startError) {
	if !s.spec.WaitForRelease {
		return o, nil
	}
	s.status.update(true, func(st *Status) { st.Ready = true })
	select {
	case <-s.releaseCh:
		return o, nil
	case <-s.stopCh:
		o.stopRequested = true
	case <-s.killCh:
		o.stopRequested = true
	case reason := <-s.failCh:
		o.recordFailure(reason)
	}
	return o, errStoppedBeforeStart
}

// errStoppedBeforeStart is the start error of a task that was stopped before running.
var errStoppedBeforeStart = newStartError(ExitCannotStart, "the task was stopped before it started")

// exitBeforeStart returns the exit record for a task that did not start. A stop or fail request in
// o overrides startErr.
func (s *shim) exitBeforeStart(o stopCause, startErr *startError) Exit {
	exit := s.startFailureExit(startErr)
	if o.stopRequested {
		exit.State, exit.Code, exit.Reason, exit.Blameless = Stopped, 0, "stopped before it was started", false
	} else if o.failReason != "" {
		exit.Reason, exit.Blameless = o.failReason, o.blameless
	}
	return exit
}

// supervise handles stop, kill and fail requests until all processes of the task have exited. When
// the first process exits, the remaining processes are killed, unless a graceful stop is in
// progress. A graceful stop kills all processes when the grace period ends. An accepted request is
// completed even if the agent exits.
func (s *shim) supervise() (o stopCause) {
	const minKillInterval, maxKillInterval = 2 * time.Millisecond, time.Second
	var again <-chan time.Time
	var graceExpired <-chan struct{} // nil until a graceful stop begins
	done := make(chan struct{})
	defer close(done)
	begin := func() {
		if graceExpired == nil {
			graceExpired = s.startGracefulStop(done, s.tree.listProcesses, signalProcess)
		}
	}
	var ended, killing bool
	kills := 0
	for {
		nowEnded, empty := s.tree.reapChildren()
		if empty {
			return o
		}
		if nowEnded && !ended {
			ended, killing = true, killing || graceExpired == nil
		}
		if killing {
			first := kills == 0 // later passes could mistake orphans of exec commands for leftovers
			o.hadLeftovers = o.hadLeftovers || ended && first && len(s.tree.listProcesses(unix.SIGKILL)) > 0
			s.tree.kill()
			again = time.After(backoff.Delay(minKillInterval, maxKillInterval, kills))
			kills++
		}
		select {
		case <-s.sigchld:
		case <-s.sigterm:
			s.terminatedAt = s.now()
		case <-again:
		case <-graceExpired:
			graceExpired, killing = make(chan struct{}), true // a channel that never fires
		case <-s.stopCh:
			o.stopRequested = o.stopRequested || !ended && o.failReason == ""
			begin()
		case <-s.killCh:
			o.stopRequested = o.stopRequested || !ended && o.failReason == ""
			killing = true
		case reason := <-s.failCh:
			if !o.stopRequested && !ended {
				o.recordFailure(reason)
			}
			if !reason.Graceful {
				killing = true
			} else {
				begin()
			}
		}
	}
}

func signalProcess(p *stop.Process, sig unix.Signal) {
	_ = procfs.SignalIfSameProcess(p.PID, p.StartTicks, sig)
}

// checkpointDirEnvVar is the environment variable that holds the task's checkpoint directory.
const checkpointDirEnvVar = "LLMOS_CHECKPOINT_DIR"

// startGracefulStop starts the stop sequence for the task's processes. See stop.Start.
func (s *shim) startGracefulStop(done <-chan struct{}, list func(unix.Signal) []*stop.Process, send func(*stop.Process, unix.Signal)) (graceExpired <-chan struct{}) {
	o := stop.Request{Signal: taskconventions.StopSignal(s.spec.StopSignal), Grace: gracePeriod(s.spec), List: list, Send: send}
	if path := processsetup.Getenv(s.spec.Env, checkpointDirEnvVar); path != "" && s.peerFailed.Load() {
		if s.spec.HasStableWorkdir {
			path = StablePathToHost(s.dir, path)
		}
		access := sync.OnceValue(s.fileAccess)
		o.OpenCheckpointDir = func() (*taskfs.Dir, error) { return access().Open(path) }
	}
	if s.hung.Load() {
		o.LogStacks = s.logNotice
	}
	return stop.Start(o, done)
}

// gracePeriod returns the time between the stop signal and SIGKILL.
func gracePeriod(spec Spec) time.Duration {
	if spec.GraceMS <= 0 {
		return DefaultGrace
	}
	return time.Duration(spec.GraceMS) * time.Millisecond
}

// exitInfo describes how a task's first process or container exited, regardless of stop requests.
type exitInfo struct {
	code, signal  int
	description   string // human-readable form, such as "exit 1"
	statusOnly    bool   // description states nothing but the exit code or the signal
	limitExceeded string // description of the limit that the task reached, if any
	oomKilled     bool   // the kernel killed a process of the task for lack of memory
	blameless     bool   // the container runtime caused the exit
}

// describeExit converts the wait status of the task's first process to an exitInfo.
func (s *shim) describeExit(status unix.WaitStatus) exitInfo {
	e := exitInfo{code: status.ExitStatus(), statusOnly: true}
	e.description = taskconventions.ExitReason(e.code)
	if status.Signaled() {
		e.signal = int(status.Signal())
		e.code = 128 + e.signal
		e.description = taskconventions.SignalReason(unix.SignalName(status.Signal()))
	}
	if e.code != 0 {
		e.limitExceeded = exceededLimitReason(s.forkThread.group, s.spec, e.description)
		e.oomKilled = s.forkThread.group.OOMKills() > 0
	}
	return e
}

// finalizeExit ends the lease, drains the log and returns the exit record.
func (s *shim) finalizeExit(id TaskIdentity, o stopCause, end exitInfo) Exit {
	e := Exit{StartedMS: id.StartedMS, EndedMS: s.now().UnixMilli(), LeftoverTree: o.hadLeftovers, Code: end.code, Signal: end.signal, Reason: end.description, ProgramFailed: end.code != 0}
	s.lease.Load().Close(end.code == 0 && !o.stopRequested && !o.graceful && !s.wasTerminated())
	if o.failReason != "" {
		s.log.WriteNotice(e.EndedMS, "task terminated: "+o.failReason)
	}
	s.closeLog()
	e.LogDropped, e.LogEnd = s.log.DroppedBytes(), s.log.End()
	e.Metrics = s.metrics.Load()
	e.Trainer = s.trainer.result()
	e.ShimTerminated = o.failReason == "" && s.wasTerminated()
	switch {
	case o.stopRequested:
		e.State = Stopped
	case e.Code == 0 && o.graceful:
		e.State = Failed
		e.Code = 1
		e.Reason = o.failReason
	case e.Code == 0:
		e.State = Succeeded
		e.Reason = ""
	case o.failReason != "":
		e.State = Failed
		e.Reason = o.failReason
		e.OOMKilled = o.oom
	case end.limitExceeded != "":
		e.State = Failed
		e.Reason = end.limitExceeded
		e.OOMKilled = end.oomKilled
	default:
		e.State = Failed
		e.Blameless = end.blameless
		e.StatusOnly = end.statusOnly
		if fatal := s.apptainerStderr.FatalError(e.Code); fatal != "" {
			e.AmendReason(e.Reason + ": " + fatal)
		}
	}
	s.finishVolumes(&e)
	return e
}

// runCancelable runs a slow setup step, such as an image pull, and cancels the step if the task is
// stopped.
func (s *shim) runCancelable(do func(context.Context) *startError) (o stopCause, startErr *startError) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ready := make(chan *startError, 1)
	go func() { ready <- do(ctx) }()
	for {
		select {
		case startErr := <-ready:
			if startErr == nil && (o.stopRequested || o.failReason != "") {
				startErr = errStoppedBeforeStart
			}
			return o, startErr
		case <-s.stopCh:
			o.stopRequested = o.stopRequested || o.failReason == ""
		case <-s.killCh:
			o.stopRequested = o.stopRequested || o.failReason == ""
		case reason := <-s.failCh:
			if !o.stopRequested {
				o.recordFailure(reason)
			}
		}
		cancel()
	}
}
