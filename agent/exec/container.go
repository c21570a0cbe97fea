package exec

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/proto/taskconventions"
	"llmos/proto/util/backoff"
)

// Timeouts and retry limits for calls to the container runtime.
const (
	runtimeCallTimeout   = 30 * time.Second // for calls that should return promptly
	minRuntimeRetryDelay = 20 * time.Millisecond
	maxRuntimeRetryDelay = 5 * time.Second
	maxExitCodeRetries   = 8           // retries while the runtime has no exit code yet; about 5 s in total
	exitSettleDelay      = time.Second // wait for the container to exit after a stream closes
)

// containerTask is the shim's state for a task that runs in a Docker or Podman container. The
// runtime runs the container. As for a process, the shim writes the log, stops the task, enforces
// limits that the runtime does not support, and records the exit. If the shim dies, the container
// keeps running and the agent finds the container by label.
type containerTask struct {
	shim          *shim
	client        *docker.Client          // nil until connected
	info          *docker.Info            // nil until runtimeInfo succeeds
	monitor       *docker.DaemonMonitor   // nil if containers do not depend on a daemon (Podman)
	id            string                  // container ID; empty until created
	resolvedImage container.ResolvedImage // image of the container
	user          string
	userFromImage bool // the user must be looked up in the image, not on the node
	layers        container.OverlayLayers
	privateDirs   []string // host directories owned by the task's user
	workdir       string   // working directory inside the container
	searchPath    string   // PATH inside the container
	env           []string // environment added to the image's environment
	commandPrefix []string // precedes each command in the container; see passUmask
	upperDir      string   // host path of the container's writable layer; empty if unknown
	pid           int      // host PID of the first process; 0 if unknown or not visible
	startTicks    uint64   // start time of the first process
	cgroup        string
	initExited    chan struct{} // closed when the first process exits; nil if not visible from this host
	oomKills      int64         // processes killed by the OOM killer; valid once initExited is closed
	exited        chan struct{} // closed when the container has stopped
	exit          exitInfo
	unpinErr      error // the runtime can still read the sources of pinned mounts
}

// executeContainer runs the task in a container and waits for the container to exit.
func (s *shim) executeContainer() Exit {
	if startErr := s.openLog(); startErr != nil {
		return s.startFailureExit(startErr)
	}
	k := &containerTask{shim: s, exited: make(chan struct{})}
	defer k.cleanup()
	o, startErr := s.runCancelable(k.start)
	if startErr != nil {
		return s.exitBeforeStart(o, startErr)
	}
	id, err := k.writeIdentity()
	if err != nil {
		return s.startFailureExit(newStartError(ExitCannotStart, "cannot write the task's process record on node %s: %v%s", s.spec.NodeName, err, diskFullHint(err)))
	}
	if s.leaveQueueTable, err = markContainer(id); err != nil {
		return s.startFailureExit(newStartError(ExitCannotStart, "the task could not be separated from the isolated queues on node %s: %v", s.spec.NodeName, err))
	}
	if startErr := s.protectPorts(containerV2Cgroup(id)); startErr != nil {
		return s.startFailureExit(startErr)
	}
	s.container.Store(k)
	left := make(chan struct{})
	close(left) // the shim forks no process, so exec need not wait for the fork thread to leave the cgroup
	defer s.startExecServer(left)()
	s.startLeaseHolder(stop.Freezer{List: k.listProcesses, Signal: k.signalProcess})
	s.status.update(true, func(st *Status) { st.Identity = &id })
	if s.spec.DiskBytes > 0 {
		dirs := []string{LocalHomeDir(s.dir), TempDir(s.dir)}
		if k.upperDir != "" {
			dirs = append(dirs, k.upperDir)
		}
		go s.enforceDiskLimit(k.exited, dirs, func() []int { return nil })
	}
	s.enforceVolumeLimits(k.exited, id.PID, func() []*stop.Process { return k.listProcesses(unix.SIGTERM) }, k.signalProcess)
	go k.awaitExit()
	stopPauses := s.startPauseServer(k.pause)
	o = k.supervise(o)
	stopPauses()
	s.copyOutResults(&o, k.exit.code, k.workdir, k.openResult)
	return s.finalizeExit(id, o, k.exit)
}

// waitForRelease reports the task as ready and blocks until the agent releases the task, if the
// spec requires that. Stop requests cancel ctx through runCancelable.
func (t *containerTask) waitForRelease(ctx context.Context) *startError {
	s := t.shim
	if !s.spec.WaitForRelease {
		return nil
	}
	s.status.update(true, func(st *Status) { st.Ready, st.Image = true, &t.resolvedImage })
	select {
	case <-s.releaseCh:
		return nil
	case <-ctx.Done():
		return errStoppedBeforeStart
	}
}

// start connects to the runtime, then creates and starts the container. After a failure, the caller
// must call cleanup to remove a partly created container.
func (t *containerTask) start(ctx context.Context) *startError {
	s, spec := t.shim, t.shim.spec
	if startErr := t.connectRuntime(ctx); startErr != nil {
		return startErr
	}
	defer func() {
		if t.unpinErr = unpinMounts(s.dir); t.unpinErr != nil {
			s.logWarning("cannot remove the task's temporary mounts", t.unpinErr)
		}
	}()
	if startErr := pinMounts(s.dir, spec); startErr != nil {
		return startErr
	}
	if startErr := t.createContainer(ctx); startErr != nil {
		return startErr
	}
	if startErr := s.openPortFilter(); startErr != nil {
		return startErr
	}
	if startErr := t.waitForRelease(ctx); startErr != nil {
		return startErr
	}
	if startErr := s.protectHostPorts(); startErr != nil {
		return startErr
	}
	stdout, stderr, startErr := s.openPipes()
	if startErr != nil {
		return startErr
	}
	s.copyOutput()
	output, err := t.startContainer(ctx)
	if err != nil {
		stdout.Close()
		stderr.Close()
		if strings.Contains(err.Error(), "could not select device driver") { // Docker's error for an unsupported GPU request
			return t.gpuUnavailableError(spec.DeviceIDs[0])
		}
		return containerStartError(err, spec)
	}
	t.locateInitProcess()
	go t.copyOutput(output, stdout, stderr)
	return nil
}

// createContainer creates the container, pulling the image if the image is missing.
func (t *containerTask) createContainer(ctx context.Context) *startError {
	finder := t.newImageResolver()
	defer finder.Close()
	config, startErr := t.buildConfig(ctx, finder)
	if startErr != nil {
		return startErr
	}
	if startErr := checkMountedWorkdir(t.shim.spec, config.WorkingDir); startErr != nil {
		return startErr
	}
	t.joinGangNamespaces(ctx, &config)
	err := t.createWithRetry(ctx, config)
	for tries := 0; container.IsNoSuchContainer(err) && container.WaitBeforeRetry(ctx, tries); tries++ { // the last rank to exit has just removed the pause container
		t.joinGangNamespaces(ctx, &config)
		err = t.createWithRetry(ctx, config)
	}
	if err != nil {
		return t.creationFailure(err)
	}
	if startErr := t.checkCommandExists(ctx, config); startErr != nil {
		return startErr
	}
	if startErr := t.grantDirsToImageUser(ctx, config); startErr != nil {
		return startErr
	}
	t.ensureTmpDir(ctx)
	return nil
}

// recreateContainer removes the container and creates a new one.
func (t *containerTask) recreateContainer(ctx context.Context) *startError {
	if err := removeTaskContainer(ctx, t.client, t.shim.dir, t.shim.spec); err != nil {
		return containerStartError(err, t.shim.spec)
	}
	return t.createContainer(ctx)
}

// locateInitProcess records the host PID, cgroup and writable layer of the running container.
func (t *containerTask) locateInitProcess() {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	c, err := t.client.Inspect(ctx, t.id)
	if err != nil {
		return
	}
	t.upperDir = cmp.Or(c.GraphDriver.Data.UpperDir, container.OverlayUpperDir(c.State.PID)) // Docker omits UpperDir when using the containerd image store
	stat, err := procfs.ReadStat(c.State.PID)
	if err != nil || c.State.PID <= 0 {
		return
	}
	t.pid, t.startTicks, t.cgroup = c.State.PID, stat.StartTicks, containerCgroup(c.State.PID, t.id)
	if t.cgroup != "" { // the cgroup proves that the PID belongs to this container
		t.initExited = make(chan struct{})
		go t.watchInitProcess()
	}
}

// watchInitProcess waits for the container's first process to exit, then reads the OOM kill count
// while the cgroup still exists. Podman 4.3 does not report OOM kills on cgroup v1.
func (t *containerTask) watchInitProcess() {
	defer close(t.initExited)
	procfs.WaitForExit(t.pid)
	t.oomKills = cgroup.Open(cgroup.DetectHierarchies(), t.cgroup).OOMKills()
}

// copyOutput copies the container's output to stdout and stderr. The stream ends early if the
// runtime restarts while the container runs, so copyOutput reattaches as needed.
func (t *containerTask) copyOutput(output *docker.Stream, stdout, stderr *os.File) {
	defer stdout.Close()
	defer stderr.Close()
	for output != nil {
		_ = output.Demux(stdout, stderr)
		output.Close()
		output = t.reattach()
	}
}

// reattach returns a new output stream, or nil if the container has stopped. Attaching to a
// container that has just exited is unsafe: Podman would reinitialize the container and lose the
// exit code.
func (t *containerTask) reattach() *docker.Stream {
	select {
	case <-t.initExited:
		return nil
	case <-t.exited: // the first process is not visible, or exited before locateInitProcess ran
		return nil
	case <-time.After(exitSettleDelay):
	}
	retry := backoff.New(minRuntimeRetryDelay, maxRuntimeRetryDelay)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
		c, err := t.client.Inspect(ctx, t.id)
		if docker.IsNotFound(err) || err == nil && !c.State.Running {
			cancel()
			return nil
		}
		if err == nil {
			output, aerr := t.client.Attach(ctx, t.id)
			if aerr == nil {
				cancel()
				t.shim.logNotice("the container runtime closed the task's output stream; output from the time until llmos reconnected is lost")
				return output
			}
		}
		cancel()
		select {
		case <-t.exited:
			return nil
		case <-time.After(retry.Next()):
		}
	}
}

// logNotice writes a message from llmos to the task log.
func (s *shim) logNotice(text string) {
	s.log.WriteNotice(s.now().UnixMilli(), text)
}

// logWarning reports a failed operation on stderr, which is the shims' error log.
func (s *shim) logWarning(what string, err error) {
	fmt.Fprintf(os.Stderr, "shim: task %s: %s: %v\n", s.spec.TaskID, what, err)
}

// writeIdentity writes the identity file of the running container.
func (t *containerTask) writeIdentity() (TaskIdentity, error) {
	s := t.shim
	id := TaskIdentity{TaskID: s.spec.TaskID, BootID: procfs.BootID(), Container: t.id, StartedMS: s.now().UnixMilli(),
		PID: t.pid, StartTicks: t.startTicks, Cgroup: t.cgroup}
	return id, writeReservedJSON(s.dir, identityFile, id)
}

// supervise handles stop, kill and fail requests until the container exits. It returns the updated
// stop cause.
func (t *containerTask) supervise(o stopCause) stopCause {
	s := t.shim
	var again <-chan time.Time
	var graceExpired <-chan struct{} // nil until a graceful stop begins
	stop := func() {
		if graceExpired == nil {
			graceExpired = s.startGracefulStop(t.exited, t.listProcesses, t.signalProcess)
		}
	}
	killing := false
	retry := backoff.New(100*time.Millisecond, maxRuntimeRetryDelay)
	for {
		if killing {
			go t.signalInit(unix.SIGKILL) // repeated with backoff, in case the runtime does not respond
			again = time.After(retry.Next())
		}
		select {
		case <-t.exited:
			return o
		case <-s.sigterm:
			s.terminatedAt = s.now()
		case <-again:
		case <-graceExpired:
			graceExpired, killing = make(chan struct{}), !t.hasInitExited()
		case <-s.stopCh:
			o.stopRequested = o.stopRequested || o.failReason == "" && !t.hasInitExited()
			stop()
		case <-s.killCh:
			o.stopRequested = o.stopRequested || o.failReason == "" && !t.hasInitExited()
			killing = true
		case reason := <-s.failCh:
			if !o.stopRequested {
				o.recordFailure(reason)
			}
			if !reason.Graceful {
				killing = true
			} else {
				stop()
			}
		}
	}
}

// signalInit signals the container's first process through the runtime. SIGKILL ends the whole
// container.
func (t *containerTask) signalInit(sig unix.Signal) {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	if err := t.client.Kill(ctx, t.id, unix.SignalName(sig)); err != nil && !docker.IsNotFound(err) && !docker.IsConflict(err) {
		t.shim.logWarning("cannot send a signal to the container", err)
	}
}

// describeExit converts the container's exit code to an exitInfo. The runtime does not distinguish
// signals from exit codes, so a code of 128+n is treated as signal n.
func (t *containerTask) describeExit(code int) exitInfo {
	e := exitInfo{code: code, statusOnly: true, description: taskconventions.ExitReason(code)}
	if name := unix.SignalName(unix.Signal(code - 128)); code > 128 && name != "" {
		e.signal = code - 128
		e.description = taskconventions.SignalReason(name)
	}
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	c, err := t.client.Inspect(ctx, t.id)
	if (t.oomKills > 0 || err == nil && c.State.OOMKilled) && code != 0 {
		e.limitExceeded, e.oomKilled = oomReason(t.shim.spec), true
	}
	return e
}

// cleanup removes the container, if any, and closes the connections to the runtime.
func (t *containerTask) cleanup() {
	if t.client == nil {
		return
	}
	defer t.client.Close()
	defer t.monitor.Close()
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	if err := removeTaskContainer(ctx, t.client, t.shim.dir, t.shim.spec); err != nil {
		t.shim.logWarning("cannot remove the container", err)
	}
}
