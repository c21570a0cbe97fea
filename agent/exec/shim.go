package exec

import (
	"cmp"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/container"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/sandbox"
	"llmos/agent/exec/starterror"
	"llmos/agent/exec/stop"
	"llmos/agent/exec/tasklog"
	"llmos/agent/taskfs"
	"llmos/proto/taskconventions"
	"llmos/proto/util/oomscore"
)

// ShimMain is the entry point of the shim binary and of the hidden `llmos shim` command. The args
// exclude the command name. ShimMain reads a task directory from the socket on stdin and runs the
// task to completion. If reuse is enabled, ShimMain then waits for another task, until the agent
// disconnects. The result is the exit status for the shim process.
func ShimMain(args []string) int {
	flags := flag.NewFlagSet("shim", flag.ContinueOnError)
	slot := flags.String("cgroup", "", "name of the cgroup to create")
	namespaceRole := flags.String(namespaceFlag, "", "role of this process in its PID namespace")
	umask := flags.String(umaskFlag, "", "run the arguments with this umask, instead of a task")
	isEntering := flags.Bool(enterImageFlag, false, "start a program in an imported image, instead of a task")
	if err := flags.Parse(args); err != nil {
		return ExitCannotStart
	}
	if *isEntering {
		return enterImage()
	}
	if *umask != "" {
		return execWithUmask(*umask, flags.Args())
	}
	if code, done := takeNamespaceRole(*namespaceRole); done {
		return code
	}
	// The shim must survive signals that terminate the agent. Catch the signals instead of ignoring
	// them, because tasks would inherit an ignored disposition.
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGPIPE)
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, unix.SIGTERM)
	children := make(chan os.Signal, 1)
	signal.Notify(children, unix.SIGCHLD)
	unix.Umask(0o022)
	// QEMU user-mode emulation returns EINVAL. In that case orphans can be found only through the
	// cgroup.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil && err != unix.EINVAL {
		fmt.Fprintln(os.Stderr, "shim: cannot become a child subreaper:", err)
		return ExitCannotStart
	}
	oomscore.Protect()
	_ = unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{})
	container.RaiseMemlockLimit()
	container.RaiseOpenFileLimit()
	agent, err := net.FileConn(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "shim: standard input is not a socket:", err)
		return ExitCannotStart
	}
	os.Stdin.Close()
	d := newAgentConn(agent, func(dir string) *shim {
		return &shim{dir: dir, status: newStatusBroadcaster(), sigchld: children, sigterm: terminated, releaseCh: make(chan struct{}, 1),
			stopCh: make(chan struct{}, 1), killCh: make(chan struct{}, 1), failCh: make(chan controlRequest, 1), now: time.Now}
	})
	group := strings.Clone(*slot) // SetGroupInCmdline overwrites the memory behind *slot
	f := newForkThread(func() *cgroup.Group { return cgroup.Create(cgroup.DetectHierarchies(), group) })
	unsynced := &deferredSyncer{syncExit: syncUnreportedExit}
	defer unsynced.flush()
	defer func() { f.destroy() }()
	for n := 1; ; n++ {
		s, received := <-d.tasks
		if !received {
			return 0
		}
		s.forkThread = f
		code, free := s.runTask(d, unsynced)
		if !free || n == maxTasksPerShim {
			return code
		}
		<-f.ready // the first fork thread has finished reading group
		group = cgroup.NextGroupName(group)
		cgroup.SetGroupInCmdline(group)
		f = f.replaceForNextTask(group)
		<-f.ready
		d.reportIdle()
	}
}

// shim holds the state for running one task.
type shim struct {
	dir             string
	spec            Spec
	forkThread      *forkThread
	tree            *processTree
	status          *statusBroadcaster
	log             *tasklog.Writer
	pipes           []*os.File
	sigchld         <-chan os.Signal
	sigterm         <-chan os.Signal
	terminatedAt    time.Time // when the shim last received SIGTERM; see host_shutdown.go
	releaseCh       chan struct{}
	stopCh          chan struct{} // holds a stop request until the supervisor reads it
	killCh          chan struct{}
	failCh          chan controlRequest
	peerFailed      atomic.Bool // stopped because another rank of the gang failed
	hung            atomic.Bool // stopped because the attempt hangs
	execs           execLimiter
	egress          egressState
	image           *imageTask     // nil unless the task runs an imported image
	launchAccess    *taskfs.Access // set before the task's process starts; nil for Docker and Podman
	secrets         loadedSecrets
	trainer         trainerWatcher
	apptainerStderr container.ApptainerStderr // Apptainer's own error output
	leaveQueueTable func()                    // nil unless the task may have an entry in the host's queue table
	portFilter      *cgroup.PortFilter        // nil unless the task is a replica

	// pauseMu is locked during a pause, and read-locked while an exec command starts. A fork into a frozen
	// cgroup would block the thread, and with it the garbage collector and the end of the pause.
	pauseMu     sync.RWMutex
	volumeBytes []int64 // the size up to which each volume may grow

	apptainerSteps    stepThread
	importedSteps     stepThread
	hasStepContainers atomic.Bool // the shim has a thread and possibly a pull that belong to the task
	hasBlockedRenewal bool        // the renewal of an output's lease has not returned

	lease     atomic.Pointer[leaseHolder]                   // nil if the task has no lease yet
	container atomic.Pointer[containerTask]                 // nil unless the task's container has started
	metrics   atomic.Pointer[taskconventions.MetricSummary] // written only by the goroutine that copies stdout
	now       func() time.Time
}

// runTask claims and runs the task, and records the exit. Either the exit record is written, or the
// claim is left unlocked without a record, which the agent treats as a dead shim. The free result
// reports whether this process holds nothing from the task and may run another task.
func (s *shim) runTask(agent *agentConn, unsynced *deferredSyncer) (code int, free bool) {
	// Listen before claiming, so that a process that sees the locked claim can connect.
	listener, err := listenUnixInDir(s.dir, "unix", controlSocketFile)
	if err != nil {
		return s.rejectTask(agent, err.Error()), false
	}
	held, won, err := tryClaim(s.dir, newSelfClaim())
	if err != nil {
		return s.rejectTask(agent, err.Error()), false
	}
	if !won {
		return s.rejectTask(agent, "another shim or agent has claimed the task"), false
	}
	defer held.Close()
	s.status.subscribe(agent.conn, agent.closed, func() {})
	go s.acceptControlConns(listener)
	start := time.Now()
	exit := s.executeTask()
	s.egress.close()
	s.closePortFilter()
	s.spec.Secrets.Remove()
	if s.leaveQueueTable != nil {
		s.leaveQueueTable()
	}
	exit.TaskID = s.spec.TaskID
	err = writeReservedJSON(s.dir, exitFile, exitRecord{Exit: exit, Typed: true})
	if err == nil && time.Since(start) < shortTaskDuration {
		unsynced.add(s.dir)
	} else if err == nil {
		err = syncFileAndDir(s.dir, exitFile)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "shim:", err)
	}
	s.status.update(true, func(st *Status) { st.Exit = &exit })
	s.status.close()
	listener.Close()
	_ = os.Remove(filepath.Join(s.dir, controlSocketFile))
	isIdle := s.execs.isIdle() && !s.hasStepContainers.Load() && !s.hasBlockedRenewal
	return 0, err == nil && isIdle && s.spec.Image == "" && s.spec.Secrets.Dir == "" && !s.spec.isBoundToAttempt()
}

func newSelfClaim() shimClaim {
	c := shimClaim{BootID: procfs.BootID()}
	c.PID, _ = procfs.OuterSelf()
	if stat, err := procfs.ReadStat(os.Getpid()); err == nil {
		c.StartTicks = stat.StartTicks
	}
	c.ReadBytes, c.WrittenBytes, _ = procfs.DiskIO(os.Getpid())
	return c
}

func (s *shim) rejectTask(agent *agentConn, reason string) int {
	s.status.update(true, func(st *Status) { st.Refused = reason })
	s.status.subscribe(agent.conn, agent.closed, func() {})
	s.status.close()
	return ExitCannotStart
}

func (s *shim) acceptControlConns(l *net.UnixListener) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return
		}
		if !isTrustedPeer(c) {
			c.Close()
			continue
		}
		s.status.serveConn(c, s.handleRequest)
	}
}

// executeTask starts the task and waits for the task to exit.
func (s *shim) executeTask() Exit {
	if found, err := readJSON(s.dir, specFile, &s.spec); err != nil || !found {
		return s.startFailureExit(newStartError(ExitCannotStart, "cannot read the task's specification: %v", err))
	}
	if s.spec.InheritsView {
		sandbox.CloseInheritedViewOnExec()
		defer s.startPeerServer()()
	}
	var err error
	if s.secrets, err = s.spec.Secrets.load(); err != nil {
		return s.startFailureExit(newStartError(ExitCannotStart, "the task was not started on node %s: %v", s.spec.NodeName, err))
	}
	s.spec.Registry.Logins = s.secrets.registryLogins
	s.secrets = s.secrets.withServiceKey(s.spec.Env)
	s.spec.Env = append(s.spec.Env, s.secrets.env...)
	stopRenewals := s.startOutputLeases()
	defer func() { s.hasBlockedRenewal = stopRenewals() }()
	if err := reserveRecordSpace(s.dir); err != nil {
		return s.startFailureExit(newStartError(ExitCannotStart, "the task was not started on node %s: %v%s", s.spec.NodeName, err, diskFullHint(err)))
	}
	if len(s.spec.ForwardedPorts) > 0 {
		stopForwarding, err := s.startForwarding()
		if err != nil {
			return s.startFailureExit(newStartError(ExitCannotStart, "the task was not started on node %s: %v", s.spec.NodeName, err))
		}
		defer stopForwarding()
	}
	if s.spec.Guard.Addr != "" {
		stopGuard, err := s.startGuard()
		if err != nil {
			return s.startFailureExit(newStartError(ExitCannotStart, "the task was not started on node %s: %v", s.spec.NodeName, err))
		}
		defer stopGuard()
	}
	s.setVolumeAllowances()
	if s.spec.UsesContainerRuntime() {
		return s.executeContainer()
	}
	defer func() { s.image.close() }()
	if o, startErr := s.startProcess(); startErr != nil {
		return s.exitBeforeStart(o, startErr)
	}
	stat, err := procfs.ReadStat(s.tree.pid)
	id := TaskIdentity{TaskID: s.spec.TaskID, BootID: procfs.BootID(), StartTicks: stat.StartTicks, Cgroup: s.spec.Cgroup, StartedMS: s.now().UnixMilli()}
	if err == nil {
		id.PID, err = procfs.OuterChild(s.tree.pid)
	}
	if err == nil {
		err = writeReservedJSON(s.dir, identityFile, id)
	}
	if err != nil {
		// Without an identity file, the agent could not recognize the process later, so the task
		// must not run.
		s.tree.kill()
		s.supervise()
		return s.startFailureExit(newStartError(ExitCannotStart, "cannot write the task's process record on node %s: %v%s", s.spec.NodeName, err, diskFullHint(err)))
	}
	left := make(chan struct{})
	defer s.startExecServer(left)()
	s.startLeaseHolder(stop.Freezer{List: s.tree.listProcesses, Signal: signalProcess})
	s.status.update(true, func(st *Status) { st.Identity = &id })
	if s.spec.DiskBytes > 0 {
		done := make(chan struct{})
		defer close(done)
		dirs := []string{LocalHomeDir(s.dir), TempDir(s.dir)}
		if s.spec.Environment.Base != "" {
			dirs = append(dirs, s.spec.Environment.Dir)
		}
		if s.image != nil {
			dirs = append(dirs, ImageLayersDir(s.dir))
		}
		go s.enforceDiskLimit(done, dirs, s.tree.group.PIDs)
	}
	if len(s.spec.Volumes) > 0 {
		done := make(chan struct{})
		defer close(done)
		s.enforceVolumeLimits(done, id.PID, listChildProcesses, signalProcess)
	}
	if s.spec.MemoryBytes == 0 && s.spec.FallbackMemoryLimit > 0 {
		done := make(chan struct{})
		defer close(done)
		go s.killOnOOM(done)
	}
	go func() { defer close(left); s.forkThread.leaveCgroup() }()
	stopPauses := s.startPauseServer(s.pauseProcesses)
	o := s.supervise()
	stopPauses()
	end := s.describeExit(s.tree.status)
	if s.image != nil {
		s.copyOutResults(&o, end.code, s.spec.Imported.Workdir, s.image.openResult)
	}
	return s.finalizeExit(id, o, end)
}

// startExecServer listens on the exec socket and returns a function that stops the server. Requests
// are served once left is closed, which means that the fork thread has left the cgroup. The socket
// exists before the task is reported as running, so an early client waits instead of failing.
func (s *shim) startExecServer(left <-chan struct{}) (closed func()) {
	l, err := listenUnixInDir(s.dir, "unixpacket", execSocketFile) // packet boundaries keep each request with its file descriptors
	if err != nil {
		fmt.Fprintln(os.Stderr, "shim:", err)
		return func() {}
	}
	go func() {
		<-left
		s.serveExec(l)
	}()
	return func() {
		l.Close()
		_ = os.Remove(filepath.Join(s.dir, execSocketFile))
		s.execs.closeAndWait()
	}
}

// startProcess opens the log, sets the limits, waits at the start barrier if required, and forks
// the task.
func (s *shim) startProcess() (o stopCause, startErr *startError) {
	if startErr := s.openLog(); startErr != nil {
		return o, startErr
	}
	l, startErr := prepareLaunch(s.dir, s.spec)
	if startErr != nil {
		return o, startErr
	}
	s.launchAccess = l.access
	if o, startErr = s.pullApptainerImage(l); startErr != nil {
		return o, startErr
	}
	<-s.forkThread.ready
	if err := s.forkThread.group.SetLimits(cgroupLimits(s.spec)); err != nil {
		return o, newStartError(ExitCannotStart, "cannot set the task's resource limits on node %s: %v", s.spec.NodeName, starterror.Wrap(starterror.Node, false, err))
	}
	if err := s.egress.restrict(s.forkThread.group, s.dir, s.spec.AllowedHosts); err != nil {
		return o, newStartError(ExitCannotStart, "cannot restrict the task's network access on node %s: %v", s.spec.NodeName, starterror.Wrap(starterror.Node, false, err))
	}
	if startErr := s.isolateQueue(); startErr != nil {
		return o, startErr
	}
	if startErr := s.openPortFilter(); startErr != nil {
		return o, startErr
	}
	if startErr := s.protectPorts(s.spec.Cgroup); startErr != nil {
		return o, startErr
	}
	if len(s.spec.GPUVariables) > 0 {
		processsetup.ResolveGPUIndices(s.spec.GPUVariables, func(file string) bool { return cgroup.AllowsDevice(s.forkThread.group.DeviceRules, file) }, l.env, l.argv)
	}
	if o, startErr = s.openImage(&l); startErr != nil {
		return o, startErr
	}
	if o, startErr = s.waitForRelease(); startErr != nil {
		return o, startErr
	}
	stdout, stderr, startErr := s.openPipes()
	if startErr != nil {
		return o, startErr
	}
	s.tree, s.forkThread.oomScore = &processTree{group: s.forkThread.group}, oomScore(s.spec)
	var err error
	s.tree.pid, err = s.forkThread.startTask(&l, stdout, stderr)
	stdout.Close()
	stderr.Close()
	if l.notice != "" {
		s.logNotice(l.notice)
	}
	if err != nil {
		s.tree = nil
		return o, forkStartError(err, s.spec, l)
	}
	s.copyOutput()
	return o, nil
}

func (s *shim) openLog() *startError {
	log, err := tasklog.NewWriter(filepath.Join(cmp.Or(s.spec.RecordDir, s.dir), tasklog.DirName), s.spec.LogMaxBytes, s.now)
	if err != nil {
		return newStartError(ExitCannotStart, "cannot create the task's log on node %s: %v%s", s.spec.NodeName, err, diskFullHint(err))
	}
	s.log = log
	for _, text := range s.spec.InputWarnings {
		s.logNotice("warning: " + text)
	}
	return nil
}

// openPipes creates the pipes for the task's output and returns the write ends.
func (s *shim) openPipes() (stdout, stderr *os.File, startErr *startError) {
	var ends [4]*os.File // read and write ends of stdout, then of stderr
	for i := 0; i < len(ends); i += 2 {
		var fds [2]int
		if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
			return nil, nil, newStartError(ExitCannotStart, "cannot create a pipe for the task's output on node %s: %v", s.spec.NodeName, starterror.Wrap(starterror.Node, false, err))
		}
		_ = unix.SetNonblock(fds[0], true)
		ends[i], ends[i+1] = os.NewFile(uintptr(fds[0]), "pipe"), os.NewFile(uintptr(fds[1]), "pipe")
	}
	s.pipes = []*os.File{ends[0], ends[2]}
	return ends[1], ends[3], nil
}

// copyOutput starts copying the task's output from the pipes to the log.
func (s *shim) copyOutput() {
	scanner := &progressScanner{onProgress: s.publishProgress, onCheckpoint: s.publishCheckpoint}
	s.log.CopyFrom(s.secrets.redactReader(s.pipes[0]), false, func(chunk []byte) {
		scanner.scan(chunk)
		s.watchTrainer(chunk, false)
	})
	s.log.CopyFrom(s.secrets.redactReader(s.pipes[1]), true, func(chunk []byte) {
		if s.spec.ApptainerPath != "" {
			_, _ = s.apptainerStderr.Write(chunk)
		}
		s.watchTrainer(chunk, true)
	})
}

func (s *shim) publishProgress(p Progress) {
	p.TimeMS = s.now().UnixMilli()
	metrics := p.Summarize(s.metrics.Load())
	s.metrics.Store(metrics)
	s.status.update(false, func(st *Status) {
		st.Progress = p.mergeWithPrevious(st.Progress)
		st.Metrics = metrics
		st.LogDropped = s.log.DroppedBytes()
	})
}

// publishCheckpoint adds a completed checkpoint to the task's status.
func (s *shim) publishCheckpoint(t CheckpointNotice) {
	t.TimeNS = s.now().UnixNano()
	s.status.update(true, func(st *Status) {
		if p := st.Progress; p != nil && p.Pause == taskconventions.PhaseSaving {
			st.Progress = &Progress{Step: p.Step, Steps: p.Steps, Values: p.Values, TimeMS: p.TimeMS}
		}
		t.Number = 1
		if n := len(st.Checkpoints); n > 0 {
			t.Number = st.Checkpoints[n-1].Number + 1
		}
		st.Checkpoints = append(slices.Clone(st.Checkpoints[max(0, len(st.Checkpoints)-maxCheckpointNotices+1):]), t)
	})
}

// startFailureExit returns the exit record for a task that failed to start, and writes the reason
// to the task log.
func (s *shim) startFailureExit(reason *startError) Exit {
	if s.log != nil {
		s.logNotice(reason.reason)
		s.closeLog()
	}
	return Exit{State: Failed, Code: reason.code, Reason: reason.reason, Blameless: reason.blameless, EndedMS: s.now().UnixMilli()}
}

func (s *shim) closeLog() {
	s.log.Finish(drainTimeout, func() {
		for _, p := range s.pipes {
			p.Close()
		}
	})
	for _, p := range s.pipes {
		p.Close()
	}
}
