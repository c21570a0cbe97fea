package stop

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/taskfs"
	"llmos/proto/util/backoff"
)

// Polling intervals, timeouts and limits for stopping a task.
const (
	minPollInterval       = 5 * time.Millisecond
	maxPollInterval       = 200 * time.Millisecond
	pollIdleFactor        = 20          // sleep this many times the scan duration, to limit CPU use
	maxThrottledInterval  = time.Second // upper bound on the sleep that pollIdleFactor requires
	pipeDrainTimeout      = time.Second // a pipe reader that is idle this long is considered drained
	maxTrackedProcesses   = 10_000      // above this count, entries for exited processes are dropped
	maxSettleTime         = time.Second // how long a scan waits for shells that are starting commands
	settleGraceDivisor    = 20          // that wait is also limited to this fraction of the grace period
	finalSignalTimeout    = 100 * time.Millisecond
	killDelayLimit        = time.Second     // how long a slow or blocked scan can delay the kill after the grace period
	checkpointIdleTimeout = 3 * time.Second // a rank that writes nothing this long after a peer failure is not checkpointing
)

// stopper gracefully stops one task. It signals processes in stages, so that a process that saves a
// checkpoint keeps the helper processes it needs:
//   - First, the topmost process with a handler in each branch of the tree gets the signal. The
//     descendants of that process are not signaled until the process exits.
//   - While such a process is alive, or a process that ignores the signal is alive, no other
//     process is signaled. Ancestors that only wait for children are suspended, so that a script
//     does not start the next command.
//   - Finally, the remaining processes get the signal, parents first. A process that reads from a
//     pipe may first drain the pipe.
type stopper struct {
	sig             unix.Signal
	list            func() []*Process // returns the task's process trees
	listTime        time.Duration     // duration of the last call of list
	send            func(p *Process, sig unix.Signal)
	signaled        map[processKey]bool // processes already signaled; the value is true for signal targets
	suspended       map[processKey]bool // processes that the stopper has sent SIGSTOP
	idle            map[processKey]idleState
	handlerSignaled bool          // a process with a handler has been signaled
	exited          chan struct{} // receives a value when a signaled process exits
}

// processKey identifies a process during a stop. The key includes the program name because a
// process that calls exec must be signaled again.
type processKey struct {
	pid     int
	ticks   uint64
	program string
}

func (p *Process) key() processKey { return processKey{p.PID, p.StartTicks, p.program} }

// idleState records a process's context switch counters and when the process was last seen active.
type idleState struct {
	switches string
	since    time.Time
}

// Request describes how to stop a task.
type Request struct {
	Signal    unix.Signal
	Grace     time.Duration
	List      func(sig unix.Signal) []*Process // returns the task's process trees
	Send      func(p *Process, sig unix.Signal)
	LogStacks func(text string) // if not nil, receives stack traces before the stop signal is sent

	// If not nil, the grace period ends once the task stops writing to the directory that this
	// function opens.
	OpenCheckpointDir func() (*taskfs.Dir, error)
}

// Start begins a graceful stop of a task. Signaling continues in the background until all processes
// have exited, the grace period ends, or done is closed. The returned channel is then closed, and
// the caller should kill any remaining processes. A timer closes the channel even if a file
// operation never returns.
func Start(o Request, done <-chan struct{}) (over <-chan struct{}) {
	if o.LogStacks != nil {
		o.dumpStacksWithTimeout()
	}
	t := &stopper{sig: o.Signal, send: o.Send, signaled: map[processKey]bool{}, suspended: map[processKey]bool{}, idle: map[processKey]idleState{},
		exited: make(chan struct{}, 1)}
	t.list = func() []*Process {
		start := time.Now()
		roots := o.List(t.sig)
		t.listTime = time.Since(start)
		return roots
	}
	ctx, cancel := context.WithTimeout(context.Background(), o.Grace+killDelayLimit)
	var checkpointIdle <-chan struct{}
	if o.OpenCheckpointDir != nil {
		checkpointIdle = watchForIdle(o.OpenCheckpointDir, ctx.Done())
	}
	go func() {
		defer cancel()
		t.run(done, checkpointIdle, o.Grace)
	}()
	return ctx.Done()
}

// run polls the process tree and signals processes until the stop is over. Polling is necessary
// because there is no notification when a grandchild exits or changes a signal handler.
func (s *stopper) run(done, checkpointIdle <-chan struct{}, grace time.Duration) {
	if s.sig == unix.SIGKILL {
		return
	}
	deadline := time.After(grace)
	idlePolls := 0
	for expired := false; ; {
		roots := s.scan(min(maxSettleTime, grace/settleGraceDivisor))
		select {
		case <-done: // after a slow scan, roots may belong to the next task of a reused shim
			return
		default:
		}
		if expired {
			s.signalBeforeKill(roots)
			return
		}
		left, progressed := s.signalNextProcesses(roots)
		if !left {
			return
		}
		idlePolls++
		if progressed {
			idlePolls = 0
		}
		pause := backoff.Delay(minPollInterval, maxPollInterval, idlePolls)
		select {
		case <-done:
			return
		case <-deadline:
			expired = true
		case <-checkpointIdle:
			expired = true
		case <-s.exited:
		case <-time.After(max(pause, min(pollIdleFactor*s.listTime, maxThrottledInterval))):
		}
	}
}

// scan returns the task's process trees. timeout limits each wait for shells that are starting
// commands. Only the first signal waits for the shells to sleep, because a shell that runs a trap
// may stay busy.
func (s *stopper) scan(timeout time.Duration) (roots []*Process) {
	if len(s.signaled) == 0 {
		roots = listSettled(s.list, time.Now().Add(timeout))
	} else {
		roots = s.list()
	}
	dropInheritedHandlers(roots, s.sig, time.Now().Add(timeout))
	return roots
}

// signalNextProcesses signals the processes that are due in the current stage. left reports whether
// the task has any processes. progressed reports whether any process was signaled for the first
// time.
func (s *stopper) signalNextProcesses(roots []*Process) (left, progressed bool) {
	if len(s.signaled) > maxTrackedProcesses {
		s.forgetExited(roots)
	}
	signaled, busy := len(s.signaled), false
	var targets []*Process
	for _, p := range roots {
		busy = s.collectSignalTargets(p, &targets) || busy
	}
	for _, p := range roots {
		p.walk(s.suspendIfWaiting)
		p.walk(s.resumeIfFinishedInit)
	}
	for _, p := range targets {
		s.handlerSignaled = true
		s.sendStopSignal(p, true)
		for _, c := range p.foregroundChildren() {
			s.signalRemaining(c, nil)
		}
	}
	if !busy {
		draining := s.drainingPipeReaders(roots)
		for _, p := range roots {
			s.signalRemaining(p, draining)
		}
	}
	return len(roots) > 0, len(s.signaled) > signaled
}

// forgetExited removes exited processes from the stopper's maps.
func (s *stopper) forgetExited(roots []*Process) {
	lives := map[processKey]bool{}
	for _, p := range roots {
		p.walk(func(p *Process) { lives[p.key()] = true })
	}
	gone := func(k processKey) bool { return !lives[k] }
	maps.DeleteFunc(s.signaled, func(k processKey, _ bool) bool { return gone(k) })
	maps.DeleteFunc(s.suspended, func(k processKey, _ bool) bool { return gone(k) })
	maps.DeleteFunc(s.idle, func(k processKey, _ idleState) bool { return gone(k) })
}

// collectSignalTargets appends to targets the topmost signal target of each branch under p, unless
// that process was already signaled. busy reports whether the tree has a process that may be saving
// a checkpoint.
func (s *stopper) collectSignalTargets(p *Process, targets *[]*Process) (busy bool) {
	if p.isAlive() && s.signaled[p.key()] {
		return true
	}
	if p.isSignalTarget() {
		*targets = append(*targets, p)
		return true
	}
	for _, c := range p.children {
		busy = s.collectSignalTargets(c, targets) || busy
	}
	p.hasBusyDescendant = busy && p.isAlive() && !p.ignores
	return busy || p.isAlive() && p.ignores
}

// suspendIfWaiting suspends p if p only waits for a descendant that may be saving a checkpoint.
// Call it before signaling the descendant, which could exit immediately. Call it on parents first,
// because a parent is notified when a child is suspended.
func (s *stopper) suspendIfWaiting(p *Process) {
	if p.hasBusyDescendant && !s.suspended[p.key()] && p.isWaitingForChildren() {
		s.suspended[p.key()] = true
		s.send(p, unix.SIGSTOP)
	}
}

// resumeIfFinishedInit resumes an init process whose child has exited. The process then exits on its
// own. It must not wait for the last stage, because a signal target may be waiting for the container.
func (s *stopper) resumeIfFinishedInit(p *Process) {
	if slices.Contains(initPrograms, p.program) && p.isAlive() && !p.anyDescendant((*Process).isAlive) {
		s.resume(p)
	}
}

// signalRemaining sends the stop signal to p and each descendant that has not been signaled. It
// skips a process if that process or a descendant is still draining a pipe.
func (s *stopper) signalRemaining(p *Process, draining map[processKey]bool) {
	_, signaled := s.signaled[p.key()]
	switch {
	case !p.isAlive() || signaled || p.anyInTree(func(c *Process) bool { return draining[c.key()] }):
	case !slices.Contains(initPrograms, p.program):
		s.sendStopSignal(p, false)
	}
	for _, c := range p.children {
		s.signalRemaining(c, draining)
	}
}

// drainingPipeReaders returns the processes that are still consuming piped input. Such a process
// exits on its own at end of input, so it needs no signal yet.
func (s *stopper) drainingPipeReaders(roots []*Process) map[processKey]bool {
	found := map[processKey]bool{}
	if !s.handlerSignaled {
		return found
	}
	for _, p := range roots {
		p.walk(func(p *Process) {
			if !p.isAlive() || len(p.children) > 0 || !p.stdinIsPipe() {
				return
			}
			was, now := s.idle[p.key()], time.Now()
			if was.switches != p.contextSwitches || p.state != 'S' {
				was = idleState{p.contextSwitches, now}
				s.idle[p.key()] = was
			}
			found[p.key()] = now.Sub(was.since) < pipeDrainTimeout
		})
	}
	return found
}

// sendStopSignal sends the stop signal to p and resumes p if necessary. PID 1 of a namespace gets
// SIGKILL instead if it has no handler, because the kernel would discard the stop signal.
func (s *stopper) sendStopSignal(p *Process, handles bool) {
	sig := s.sig
	if p.NamespacePID == 1 && !p.catches {
		sig = unix.SIGKILL
	}
	s.signaled[p.key()] = handles
	s.send(p, sig)
	s.resume(p)
	if p.ContainerOnly {
		return
	}
	go func() {
		procfs.WaitForExit(p.PID)
		select {
		case s.exited <- struct{}{}:
		default:
		}
	}()
}

// resume sends SIGCONT to p if the stopper or another process suspended p. Pending signals are
// delivered before p continues.
func (s *stopper) resume(p *Process) {
	if s.suspended[p.key()] || p.state == 'T' {
		delete(s.suspended, p.key())
		s.send(p, unix.SIGCONT)
	}
}

// signalBeforeKill sends the stop signal to the unsignaled processes that neither catch nor ignore
// it, just before the task is killed. The exit record then shows the stop signal rather than
// SIGKILL. The kernel delivers a pending SIGKILL first, so the function waits up to
// finalSignalTimeout for those processes to exit.
func (s *stopper) signalBeforeKill(roots []*Process) {
	var signaled []*Process
	for _, p := range roots {
		p.walk(func(p *Process) {
			if _, before := s.signaled[p.key()]; !before && p.isAlive() && !p.catches && !p.ignores {
				s.resume(p)
				s.send(p, s.sig)
				signaled = append(signaled, p)
			}
		})
	}
	for until := time.Now().Add(finalSignalTimeout); slices.ContainsFunc(signaled, (*Process).isStillRunning) && time.Now().Before(until); {
		time.Sleep(minPollInterval)
	}
}
