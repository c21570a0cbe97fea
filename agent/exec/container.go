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
	monitor       *docker.DaemonMonitor   // nil if containers do not depend on a daemon (Podman)
	id            string                  // container ID; empty until created
	resolvedImage container.ResolvedImage // image of the container
	peerImage     container.ResolvedImage // image resolved by another rank, to use instead; zero if none
	user          string
	userFromImage bool // the user must be looked up in the image, not on the node
	layers        container.OverlayLayers
	privateDirs   []string // host directories owned by the task's user
	workdir       string   // working directory inside the container
	searchPath    string   // PATH inside the container
	env           []string // environment added to the image's environment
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
		return s.startFailureExit(newStartError(ExitCannotStart, "the task's identity could not be written on node %s: %v%s", s.spec.NodeName, err, diskFullHint(err)))
	}
	if s.leaveQueueTable, err = markContainer(id); err != nil {
		return s.startFailureExit(newStartError(ExitCannotStart, "the task could not be separated from the isolated queues on node %s: %v", s.spec.NodeName, err))
	}
	s.container.Store(k)
	left := make(chan struct{})
	close(left) // the shim forks no process, so exec need not wait for the fork thread to leave the cgroup
	defer s.startExecServer(left)()
	s.startLeaseKeeper(stop.Freezer{List: k.listProcesses, Signal: k.signalProcess})
	s.status.update(true, func(st *Status) { st.Identity = &id })
	if s.spec.DiskBytes > 0 {
		dirs := []string{HomeDir(s.dir), TempDir(s.dir)}
		if k.upperDir != "" {
			dirs = append(dirs, k.upperDir)
		}
		go s.enforceDiskLimit(k.exited, dirs, func() []int { return nil })
	}
	go k.awaitExit()
	o = k.supervise(o)
	k.copyOutResults(o)
	return s.finalizeExit(id, o, k.exit)
}

// waitForRelease reports the task as ready and blocks until the agent releases the task, if the
// spec requires that. If another rank's image arrives meanwhile, the container is recreated from
// that image. Stop requests cancel ctx through runCancelable.
func (k *containerTask) waitForRelease(ctx context.Context) *startError {
	for s := k.shim; s.spec.WaitForRelease; {
		found := k.resolvedImage
		s.status.update(true, func(st *Status) { st.Ready, st.Image = true, &found })
		select {
		case <-s.releaseCh:
			return nil
		case other := <-s.peerImageCh:
			if other == k.peerImage {
				continue // duplicate request
			}
			k.peerImage = other
			if startErr := k.recreateContainer(ctx); startErr != nil {
				return startErr
			}
		case <-ctx.Done():
			return errStoppedBeforeStart
		}
	}
	return nil
}

// start connects to the runtime, then creates and starts the container. After a failure, the caller
// must call cleanup to remove a partly created container.
func (k *containerTask) start(ctx context.Context) *startError {
	s, spec := k.shim, k.shim.spec
	if startErr := k.connectRuntime(ctx); startErr != nil {
		return startErr
	}
	defer func() {
		if k.unpinErr = unpinMounts(s.dir); k.unpinErr != nil {
			s.logWarning("unpin the mounts", k.unpinErr)
		}
	}()
	if startErr := pinMounts(s.dir, spec); startErr != nil {
		return startErr
	}
	if startErr := k.createContainer(ctx); startErr != nil {
		return startErr
	}
	if startErr := k.waitForRelease(ctx); startErr != nil {
		return startErr
	}
	stdout, stderr, startErr := s.openPipes()
	if startErr != nil {
		return startErr
	}
	s.copyOutput()
	output, err := k.startContainer(ctx)
	if err != nil {
		stdout.Close()
		stderr.Close()
		if strings.Contains(err.Error(), "could not select device driver") { // Docker's error for an unsupported GPU request
			return k.gpuUnavailableError(spec.DeviceIDs[0])
		}
		return containerStartError(err, spec)
	}
	k.locateInitProcess()
	go k.copyOutput(output, stdout, stderr)
	return nil
}

// createContainer creates the container, pulling the image if the image is missing.
func (k *containerTask) createContainer(ctx context.Context) *startError {
	finder := k.newImageResolver()
	defer finder.Close()
	config, startErr := k.buildConfig(ctx, finder)
	if startErr != nil {
		return startErr
	}
	k.joinGangNamespaces(ctx, &config)
	err := k.createWithRetry(ctx, config)
	for tries := 0; container.IsNoSuchContainer(err) && container.WaitBeforeRetry(ctx, tries); tries++ { // the last rank to exit has just removed the pause container
		k.joinGangNamespaces(ctx, &config)
		err = k.createWithRetry(ctx, config)
	}
	if err != nil {
		return k.creationFailure(err)
	}
	if startErr := k.checkCommandExists(ctx, config); startErr != nil {
		return startErr
	}
	if startErr := k.grantDirsToImageUser(ctx, config); startErr != nil {
		return startErr
	}
	k.ensureTmpDir(ctx)
	return nil
}

// recreateContainer removes the container and creates a new one.
func (k *containerTask) recreateContainer(ctx context.Context) *startError {
	if err := removeTaskContainer(ctx, k.client, k.shim.dir, k.shim.spec); err != nil {
		return containerStartError(err, k.shim.spec)
	}
	return k.createContainer(ctx)
}

// locateInitProcess records the host PID, cgroup and writable layer of the running container.
func (k *containerTask) locateInitProcess() {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	c, err := k.client.Inspect(ctx, k.id)
	if err != nil {
		return
	}
	k.upperDir = cmp.Or(c.GraphDriver.Data.UpperDir, container.OverlayUpperDir(c.State.PID)) // Docker omits UpperDir when using the containerd image store
	stat, err := procfs.ReadStat(c.State.PID)
	if err != nil || c.State.PID <= 0 {
		return
	}
	k.pid, k.startTicks, k.cgroup = c.State.PID, stat.StartTicks, containerCgroup(c.State.PID, k.id)
	if k.cgroup != "" { // the cgroup proves that the PID belongs to this container
		k.initExited = make(chan struct{})
		go k.watchInitProcess()
	}
}

// watchInitProcess waits for the container's first process to exit, then reads the OOM kill count
// while the cgroup still exists. Podman 4.3 does not report OOM kills on cgroup v1.
func (k *containerTask) watchInitProcess() {
	defer close(k.initExited)
	procfs.WaitForExit(k.pid)
	k.oomKills = cgroup.Open(cgroup.DetectHierarchies(), k.cgroup).OOMKills()
}

// copyOutput copies the container's output to stdout and stderr. The stream ends early if the
// runtime restarts while the container runs, so copyOutput reattaches as needed.
func (k *containerTask) copyOutput(output *docker.Stream, stdout, stderr *os.File) {
	defer stdout.Close()
	defer stderr.Close()
	for output != nil {
		_ = output.Demux(stdout, stderr)
		output.Close()
		output = k.reattach()
	}
}

// reattach returns a new output stream, or nil if the container has stopped. Attaching to a
// container that has just exited is unsafe: Podman would reinitialize the container and lose the
// exit code.
func (k *containerTask) reattach() *docker.Stream {
	select {
	case <-k.initExited:
		return nil
	case <-k.exited: // the first process is not visible, or exited before locateInitProcess ran
		return nil
	case <-time.After(exitSettleDelay):
	}
	for delay := minRuntimeRetryDelay; ; delay = min(2*delay, maxRuntimeRetryDelay) {
		ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
		c, err := k.client.Inspect(ctx, k.id)
		if docker.IsNotFound(err) || err == nil && !c.State.Running {
			cancel()
			return nil
		}
		if err == nil {
			output, aerr := k.client.Attach(ctx, k.id)
			if aerr == nil {
				cancel()
				k.shim.logNotice("the container engine has let go of the task's output; what it said meanwhile is lost")
				return output
			}
		}
		cancel()
		select {
		case <-k.exited:
			return nil
		case <-time.After(delay):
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
func (k *containerTask) writeIdentity() (TaskIdentity, error) {
	s := k.shim
	id := TaskIdentity{TaskID: s.spec.TaskID, BootID: procfs.BootID(), Container: k.id, StartedMS: s.now().UnixMilli(),
		PID: k.pid, StartTicks: k.startTicks, Cgroup: k.cgroup}
	return id, writeJSON(s.dir, identityFile, id, syncNone)
}

// supervise handles stop, kill and fail requests until the container exits. It returns the updated
// stop cause.
func (k *containerTask) supervise(o stopCause) stopCause {
	s := k.shim
	var again <-chan time.Time
	var graceExpired <-chan struct{} // nil until a graceful stop begins
	stop := func() {
		if graceExpired == nil {
			graceExpired = s.startGracefulStop(k.exited, k.listProcesses, k.signalProcess)
		}
	}
	killing, retry := false, 100*time.Millisecond
	for {
		if killing {
			go k.signalInit(unix.SIGKILL) // repeated with backoff, in case the runtime does not respond
			again = time.After(retry)
			retry = min(2*retry, maxRuntimeRetryDelay)
		}
		select {
		case <-k.exited:
			return o
		case <-again:
		case <-graceExpired:
			graceExpired, killing = make(chan struct{}), !k.hasInitExited()
		case <-s.stopCh:
			o.stopRequested = o.stopRequested || o.failReason == "" && !k.hasInitExited()
			stop()
		case <-s.killCh:
			o.stopRequested = o.stopRequested || o.failReason == "" && !k.hasInitExited()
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
func (k *containerTask) signalInit(sig unix.Signal) {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	if err := k.client.Kill(ctx, k.id, unix.SignalName(sig)); err != nil && !docker.IsNotFound(err) && !docker.IsConflict(err) {
		k.shim.logWarning("signal the container", err)
	}
}

// describeExit converts the container's exit code to an exitInfo. The runtime does not distinguish
// signals from exit codes, so a code of 128+n is treated as signal n.
func (k *containerTask) describeExit(code int) exitInfo {
	e := exitInfo{code: code, description: taskconventions.ExitReason(code)}
	if name := unix.SignalName(unix.Signal(code - 128)); code > 128 && name != "" {
		e.signal = code - 128
		e.description = fmt.Sprintf("ended by signal %s", name)
	}
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	c, err := k.client.Inspect(ctx, k.id)
	if (k.oomKills > 0 || err == nil && c.State.OOMKilled) && code != 0 {
		e.limitExceeded, e.oomKilled = oomReason(k.shim.spec), true
	}
	return e
}

// cleanup removes the container, if any, and closes the connections to the runtime.
func (k *containerTask) cleanup() {
	if k.client == nil {
		return
	}
	defer k.client.Close()
	defer k.monitor.Close()
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	if err := removeTaskContainer(ctx, k.client, k.shim.dir, k.shim.spec); err != nil {
		k.shim.logWarning("remove the container", err)
	}
}
