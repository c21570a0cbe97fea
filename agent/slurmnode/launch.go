package slurmnode

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// flushTimeout limits the wait for a client to read the last messages of a launch.
const flushTimeout = 5 * time.Second

// launch is the part of a step that runs on this node.
type launch struct {
	*launchRequest
	conn        *conn
	env         *nodeEnv
	container   *container // nil for tasks on the host
	cancelStart context.CancelFunc
	ranks       *mpiRanks // nil unless the launch awaits MPI ranks

	tasks   sync.WaitGroup // until the processes have exited
	copiers sync.WaitGroup // until the output is sent
	pipes   []*outputPipe
	inputs  []*os.File
	created map[string]bool // paths of the output files

	mu         sync.Mutex
	started    []task
	terminal   *os.File
	terminated bool           // stop was called
	early      syscall.Signal // SIGTERM or SIGKILL that arrived before the tasks started
}

// serveLaunch runs the tasks of a request, and returns after the client has their output.
func (n *node) serveLaunch(c *conn, req *launchRequest) error {
	l := &launch{launchRequest: req, conn: c, env: n.env, created: map[string]bool{}}
	if req.Container == nil && !isDir(req.Dir) {
		return fmt.Errorf("the working directory %s does not exist on node %s; use --chdir with a shared directory", req.Dir, req.Host)
	}
	if req.AwaitsMPIRanks {
		l.ranks = newMPIRanks(len(req.Node.Tasks))
		defer close(l.ranks.ended)
	}
	if req.FromOutside {
		req.Env = n.env.importEnv(req.Env)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	l.cancelStart = cancel
	if err := n.register(l); err != nil {
		return err
	}
	defer n.unregister(l)
	input, disconnected := make(chan []byte, 1), make(chan struct{})
	go l.receiveUntilClosed(input, disconnected)
	if err := l.acquireContainer(ctx, n.containers); err != nil {
		return err
	}
	_ = c.send(&message{Kind: kindAccepted})
	l.start(l.ranks.await())
	go l.writeInput(input)
	l.tasks.Wait()
	l.cleanUp()
	_ = c.send(&message{Kind: kindDone})
	select { // closing first could discard the messages that the client has not read
	case <-disconnected:
	case <-time.After(flushTimeout):
	}
	return nil
}

// acquireContainer starts or joins the step's container, if the step has one.
func (l *launch) acquireContainer(ctx context.Context, containers *containerTable) (err error) {
	spec := l.Container
	if spec == nil {
		return nil
	}
	if home := cmp.Or(l.Env["HOME"], l.env.defaults["HOME"]); spec.MountHome {
		spec.Mounts = slices.Insert(spec.Mounts, 0, slurm.Mount{Source: home, Target: home})
	}
	l.container, err = containers.acquire(ctx, spec)
	if err != nil && ctx.Err() != nil {
		return errJobEnding
	}
	if err != nil && spec.MountHome {
		return fmt.Errorf("%w (the mounts include --container-mount-home)", err)
	}
	return err
}

// receiveUntilClosed handles the client's messages, and kills the tasks when the client disconnects.
func (l *launch) receiveUntilClosed(input chan<- []byte, disconnected chan<- struct{}) {
	defer close(disconnected)
	defer close(input)
	for {
		m, err := l.conn.receive()
		if err != nil {
			l.mu.Lock()
			stopping := l.terminated
			l.mu.Unlock()
			if !stopping { // stopped tasks keep their grace period
				l.signal(syscall.SIGKILL)
			}
			return
		}
		switch m.Kind {
		case kindInput:
			input <- m.Data // never blocks, because the client waits for kindInputRead
		case kindSignal:
			if sig := syscall.Signal(m.Number); sig == syscall.SIGTERM {
				l.stop()
			} else {
				l.signal(sig)
			}
		case kindResize:
			l.resize(m.Size)
		case kindNoMPI:
			l.ranks.giveUp()
		}
	}
}

func (l *launch) signal(sig syscall.Signal) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sig == syscall.SIGKILL {
		l.preventStart(sig)
	}
	// Concurrent calls share their scans of /proc.
	forEachConcurrently(len(l.started), func(i int) { l.started[i].signal(sig) })
}

// stop stops the tasks within the job's grace period. Further calls have no effect.
func (l *launch) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.terminated = true
	l.preventStart(syscall.SIGTERM)
	for _, t := range l.started {
		t.stop(cmp.Or(l.Grace, defaultGrace))
	}
}

// preventStart makes the tasks that have not started end with sig. l.mu must be held.
func (l *launch) preventStart(sig syscall.Signal) {
	l.early = sig
	l.cancelStart()
	l.ranks.giveUp()
}

func (l *launch) resize(size windowSize) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.terminal == nil {
		return
	}
	if raw, err := l.terminal.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: uint16(size.Rows), Col: uint16(size.Columns)})
		})
	}
}

// start starts all tasks. mpiEnv holds additional variables by task ID.
func (l *launch) start(mpiEnv map[int]slurm.Env) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for local, id := range l.Node.Tasks {
		env := l.env.build(l.Node.TaskGPUs[local], l.Env, slurm.TaskEnv(l.Host, l.NodeID, l.Node, local), mpiEnv[id], slurm.Env{EnvJob: l.Rank0})
		if gpus := l.Node.TaskGPUs[local]; len(gpus) > 0 {
			env["SLURM_STEP_GPUS"] = joinNumbers(gpus)
		}
		if env[envHelper] == helperForContainer {
			env["TMPDIR"] = os.TempDir() // the container must reach the files of the PMIx server
		}
		ended := &message{Kind: kindExited, Task: id, Exit: exit{Signal: int(l.early)}}
		if l.early != 0 {
			l.tasks.Go(func() { _ = l.conn.send(ended) })
			continue
		}
		t, err := l.startTask(id, env)
		if err != nil {
			l.tasks.Go(func() { l.reportStartError(id, err) })
			continue
		}
		l.started = append(l.started, t)
		l.tasks.Go(func() {
			ended.Exit = t.wait()
			_ = l.conn.send(ended)
		})
	}
}

// reportStartError sends the error and the exit to the client. Like Slurm, it uses errno as the exit
// code.
func (l *launch) reportStartError(id int, err error) {
	code := syscall.Errno(1)
	if failed, ok := errors.AsType[*execError](err); ok {
		code = failed.Errno
	} else if errno, ok := errors.AsType[syscall.Errno](err); ok {
		code = errno
	}
	_ = l.conn.send(&message{Kind: kindStderr, Task: id, Data: fmt.Appendf(nil, "slurmstepd: error: %s\n", slurm.Printable(err.Error()))})
	_ = l.conn.send(&message{Kind: kindExited, Task: id, Exit: exit{Code: int(code)}, Text: err.Error()})
}

func capitalize(text string) string { return string(bytes.ToUpper([]byte(text[:1]))) + text[1:] }

// startTask connects the streams of a task and starts it.
func (l *launch) startTask(id int, env slurm.Env) (_ task, err error) {
	spec := taskSpec{Command: l.Command, Dir: l.Dir, Env: env, Umask: l.Umask, Terminal: l.Terminal != nil && id == 0}
	var streams [3]*os.File
	withUmask(l.Umask, func() { streams, err = l.openStreams(id, env) })
	defer closeAll(streams[:])
	if err != nil {
		return nil, err
	}
	if l.container == nil {
		return startLocalTask(spec, streams)
	}
	spec.Env = l.env.containerEnv(l.Container, env, l.container.info.Env)
	return l.container.startTask(containerTaskRequest{Spec: spec, Workdir: l.Container.Workdir}, streams)
}

// cleanUp ends the processes that the tasks have left behind, and sends the remaining output.
func (l *launch) cleanUp() {
	for _, t := range l.started {
		t.cleanUp()
	}
	if l.container != nil {
		l.container.release()
	}
	for _, p := range l.pipes {
		p.drain()
	}
	l.copiers.Wait()
	closeAll(l.inputs)
}
