package slurmnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/slurm"
)

// StepConfig describes a step that srun runs.
type StepConfig struct {
	Options               slurm.Values
	Command               []string
	Env                   slurm.Env // exported to the tasks
	Dir                   string
	Stdin, Stdout, Stderr *os.File
	Signals               <-chan os.Signal // see StepSignals
	Hidden                bool             // the step gets no number and no record
}

// StepSignals are the signals that RunStep handles.
var StepSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM, syscall.SIGWINCH}

// ErrInterrupted means that a signal arrived before the step started.
//
//lint:ignore ST1005 Slurm's words
var ErrInterrupted = errors.New("Cancelled pending job step")

// stepRun is the client's state of a running step.
type stepRun struct {
	StepConfig
	*grant
	name      string // JOB.STEP
	container *slurm.Container
	localHost string // the address of srun's host
	problem   string // why a task did not start or was killed
	streams   *stepStreams
	nodes     []*conn // by node of the step
	events    chan nodeEvent
	done      chan struct{}

	waitAfterExit, timeLimit time.Duration
	failures                 []taskFailure // not yet reported
	result                   exit
	lastInterrupt            time.Time
}

// nodeEvent is a message from a node, or the error that ended its connection.
type nodeEvent struct {
	node int // position in the step; helperNode for mpirun
	message
	err error
}

const helperNode = -1

type taskFailure struct {
	node, task int
	exit
}

// RunStep runs a step and returns srun's exit code.
func (c *Client) RunStep(ctx context.Context, conf StepConfig) (int, error) {
	r := &stepRun{StepConfig: conf, events: make(chan nodeEvent), done: make(chan struct{})}
	if err := r.readLimits(); err != nil {
		return 1, err
	}
	if _, isHelper := conf.Env[envHelper]; isHelper {
		r.Hidden, r.Options = true, slurm.Merge(r.Options, slurm.Values{"overlap": ""})
	} else if err := r.readContainer(); err != nil {
		return 1, err
	}
	if err := AddLimits(conf.Env, r.Options); err != nil {
		return 1, err
	}
	head, err := c.open(ctx, 0, c.rank0, &request{Step: &stepRequest{Name: cmp.Or(r.Options["job-name"], filepath.Base(r.Command[0])), Options: r.Options, Hidden: r.Hidden}})
	if err != nil {
		return 1, err
	}
	defer head.close()
	if err := r.awaitGrant(head); err != nil {
		//lint:ignore ST1005 Slurm's words
		return 1, fmt.Errorf("Unable to create step for job %s: %w", conf.Env["SLURM_JOB_ID"], err)
	}
	r.localHost = localHostFor(r.Addrs[0])
	if err = r.run(ctx, c); err != nil {
		r.result = exit{Code: 1}
	}
	if r.problem != "" && !r.Hidden {
		c.reportStepError(ctx, r.problem)
	}
	if head.send(&message{Kind: kindExited, Exit: r.result}) == nil {
		_, _ = head.receive() // the next step must find the resources free
	}
	return r.result.shellCode(), err
}

// localHostFor returns the address of this host from which it reaches rank 0. It sends no packet.
func localHostFor(rank0 string) string {
	host, _, _ := net.SplitHostPort(rank0)
	route, err := net.Dial("udp", rank0)
	if err != nil {
		return host
	}
	defer route.Close()
	return route.LocalAddr().(*net.UDPAddr).IP.String()
}

// CheckStepOptions returns an error if srun would reject the options in any job.
func CheckStepOptions(v slurm.Values) error {
	r := &stepRun{StepConfig: StepConfig{Options: v}}
	_, containerErr := slurm.ParseContainer(v, "/")
	_, exportErr := slurm.Env{}.Export(v["export"])
	return cmp.Or(r.readLimits(), containerErr, exportErr, AddLimits(slurm.Env{}, v), slurm.CheckLayoutOptions(v))
}

func (r *stepRun) readContainer() (err error) {
	r.container, err = slurm.ParseContainer(r.Options, r.Dir)
	if err == nil && r.container == nil && r.Options.Has("container-mounts", "container-workdir") {
		r.notef("Warning: the container options have no effect without --container-image or --container-name")
	}
	return err
}

func (r *stepRun) readLimits() (err error) {
	if r.Options.Has("time") {
		if r.timeLimit, err = slurm.ParseTimeLimit(r.Options["time"]); err != nil {
			return err
		}
	}
	seconds, err := strconv.ParseUint(cmp.Or(r.Options["wait"], "0"), 10, 31)
	if r.waitAfterExit = time.Duration(seconds) * time.Second; err != nil {
		return fmt.Errorf("invalid value %q for --wait: use seconds", r.Options["wait"])
	}
	if mpi := r.Options["mpi"]; mpi != "" && mpi != "none" && !r.usesMPI() {
		return fmt.Errorf("llmos does not support --mpi=%s; use pmix or none", mpi)
	}
	return nil
}

func (r *stepRun) usesMPI() bool { return strings.HasPrefix(r.Options["mpi"], "pmi") }

func (r *stepRun) notef(format string, args ...any) {
	if !r.Options.Has("quiet") || strings.HasPrefix(format, "error") {
		fmt.Fprintf(r.Stderr, "srun: %s\n", slurm.Printable(fmt.Sprintf(format, args...)))
	}
}

// awaitGrant waits until rank 0 has reserved the step's resources.
func (r *stepRun) awaitGrant(head *conn) error {
	answers := make(chan nodeEvent, 2)
	go func() {
		for waiting := true; waiting; {
			m, err := receiveAnswer(head)
			answers <- nodeEvent{message: m, err: err}
			waiting = err == nil && m.Kind == kindWaiting
		}
	}()
	var giveUp <-chan time.Time
	for waited := false; ; {
		select {
		case a := <-answers:
			if r.grant = a.Grant; waited && a.Grant != nil {
				r.notef("Step created for job %s", r.StepConfig.Env["SLURM_JOB_ID"])
			}
			if waited = a.err == nil && a.Kind == kindWaiting; !waited {
				return a.err
			}
			if r.Options.Has("immediate") {
				seconds, _ := strconv.Atoi(r.Options["immediate"])
				giveUp = time.After(time.Duration(seconds) * time.Second)
			} else {
				r.notef("Job %s step creation temporarily disabled, retrying (%v)", r.StepConfig.Env["SLURM_JOB_ID"], slurm.ErrBusy)
			}
		case <-giveUp:
			return slurm.ErrBusy
		case sig := <-r.Signals:
			if interruptsStart(sig) {
				return ErrInterrupted
			}
		}
	}
}

// taskEnv returns the variables that all tasks share.
func (r *stepRun) taskEnv() slurm.Env {
	portable := WithoutNodeVariables(r.StepConfig.Env)
	env := portable.Without(func(name string) bool {
		value, isDefault := r.Defaults[name]
		return isDefault && value == portable[name] || name == "SLURM_GPUS_ON_NODE" || name == "SLURM_STEP_GPUS"
	})
	name, isNamed := env["SLURM_JOB_NAME"]
	env = slurm.ParseEnv(slices.Concat(r.SiteEnv.Entries(), env.Entries(), r.grant.Env.Entries()))
	if isNamed || r.Options.Has("job-name") {
		env["SLURM_JOB_NAME"] = cmp.Or(r.Options["job-name"], name)
	}
	if !r.Hidden || r.StepConfig.Env[envHelper] != "" { // salloc's shell must not look like a task
		maps.Copy(env, slurm.StepEnv(max(r.ID, 0), r.Step, r.Hosts, r.Options))
		env["SLURM_LAUNCH_NODE_IPADDR"] = r.localHost
		env["SLURM_SRUN_COMM_HOST"] = r.localHost
	}
	return env
}

// run starts the tasks and waits for them.
func (r *stepRun) run(ctx context.Context, c *Client) (err error) {
	for _, w := range r.Step.Warnings {
		r.notef("Warning: %s", w)
	}
	r.name = fmt.Sprintf("%s.%d", r.grant.Env["SLURM_JOB_ID"], r.ID)
	base := launchRequest{StepID: r.ID, Command: r.Command, Env: r.taskEnv(), Dir: r.Dir, Umask: Umask(), Rank0: r.grant.Env[EnvJob], AwaitsMPIRanks: r.usesMPI()}
	base.Grace = r.Grace
	base.Container = r.container
	base.FromOutside = os.Getenv(EnvJob) != base.Rank0
	if r.streams, err = openStreams(&r.StepConfig, r.Step.Tasks, &base); err != nil {
		return err
	}
	defer r.streams.close()
	defer close(r.done)
	requests := make([]*launchRequest, len(r.Step.Nodes))
	r.nodes = make([]*conn, len(requests))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	started := r.cancelOnSignal(cancel)
	forEachConcurrently(len(requests), func(i int) {
		req, node := base, r.Step.Nodes[i]
		req.Host, req.NodeID, req.Node, requests[i] = r.Hosts[node.Index], i, node, &req
		var err error
		if r.nodes[i], err = r.launch(ctx, c, i, &req); err != nil {
			cancel(err)
		}
	})
	started()
	defer func() {
		for _, node := range r.nodes {
			if node != nil {
				node.close()
			}
		}
	}()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	if r.usesMPI() {
		helper, err := r.launch(ctx, c, helperNode, mpirunLaunch(requests[0], r.Step))
		if err != nil {
			return err
		}
		defer helper.close()
	}
	go r.streams.sendInput(r.nodes, r.done)
	r.supervise()
	return nil
}

// cancelOnSignal cancels the start of a step's containers if srun is interrupted, because a pull can
// take many minutes. It watches the signals until started is called.
func (r *stepRun) cancelOnSignal(cancel context.CancelCauseFunc) (started func()) {
	if r.container == nil {
		return func() {}
	}
	done := make(chan struct{})
	go func() {
		for {
			select {
			case <-done:
				return
			case sig := <-r.Signals:
				if interruptsStart(sig) {
					cancel(ErrInterrupted)
				}
			}
		}
	}()
	return func() { done <- struct{}{} }
}

func interruptsStart(sig os.Signal) bool {
	return sig != syscall.SIGWINCH && sig != syscall.SIGUSR1 && sig != syscall.SIGUSR2
}

// launch starts tasks on a node, and passes on the node's messages.
func (r *stepRun) launch(ctx context.Context, c *Client, node int, req *launchRequest) (*conn, error) {
	first := &request{Launch: req}
	if req.Container != nil {
		first = &request{ContainerLaunch: req}
	}
	conn, err := c.open(ctx, req.Node.Index, r.Addrs[req.Node.Index], first)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, conn.close)()
	if _, err := receiveAnswer(conn); err != nil {
		conn.close()
		return nil, err
	}
	go func() {
		defer r.streams.inputRead(node, true)
		for {
			m, err := receiveAnswer(conn)
			switch {
			case err == nil && node != helperNode && (m.Kind == kindStdout || m.Kind == kindStderr):
				r.streams.write(m)
				continue
			case err == nil && m.Kind == kindInputRead:
				r.streams.inputRead(node, false)
				continue
			}
			select {
			case r.events <- nodeEvent{node, m, err}:
			case <-r.done:
				return
			}
			if err != nil || m.Kind == kindDone {
				conn.close()
				return
			}
		}
	}()
	return conn, nil
}

func (r *stepRun) broadcast(m *message) {
	for _, node := range r.nodes {
		_ = node.send(m) // fails for a node whose tasks have ended
	}
}

// supervise handles events and signals until the tasks on all nodes have ended.
func (r *stepRun) supervise() {
	var terminate, kill <-chan time.Time
	if r.timeLimit > 0 {
		terminate = time.After(r.timeLimit)
	}
	signal := func(sig syscall.Signal) {
		if r.broadcast(&message{Kind: kindSignal, Number: int(sig)}); sig == syscall.SIGTERM && kill == nil {
			kill = time.After(cmp.Or(r.Grace, defaultGrace))
		}
	}
	var helperOutput []byte
	for running, exited := len(r.nodes), 0; running > 0; {
		select {
		case e := <-r.events:
			switch {
			case e.node == helperNode:
				helperOutput = r.handleHelper(e, helperOutput, exited > 0)
			case e.err != nil:
				r.notef("error: %s: %v", r.Hosts[r.Step.Nodes[e.node].Index], e.err)
				r.result, running = exit{Code: max(1, r.result.shellCode())}, running-1
				signal(syscall.SIGTERM)
			case e.Kind == kindDone:
				r.reportFailures(e.node)
				running--
			case e.Kind == kindExited:
				if exited++; r.recordExit(e) && r.Options.IsOn("kill-on-bad-exit") && kill == nil && exited < r.Step.Tasks {
					r.notef("Terminating StepId=%s", r.name)
					signal(syscall.SIGTERM)
				} else if exited == 1 && r.waitAfterExit > 0 && kill == nil {
					kill = time.After(r.waitAfterExit)
				}
			}
		case sig := <-r.Signals:
			r.handleSignal(sig.(syscall.Signal), signal)
		case <-terminate:
			r.notef("error: *** STEP %s CANCELLED AT %s DUE TO TIME LIMIT ***", r.name, time.Now().Format(slurm.TimeLayout))
			signal(syscall.SIGTERM)
		case <-kill:
			r.notef("Force Terminated StepId=%s", r.name)
			signal(syscall.SIGKILL)
		}
	}
}

// handleHelper handles an event of mpirun, and returns the output of mpirun so far.
func (r *stepRun) handleHelper(e nodeEvent, output []byte, tasksStarted bool) []byte {
	if e.Kind == kindExited && e.Exit.shellCode() != 0 && e.Exit.Code != exitNoMPI && !tasksStarted {
		r.notef("Warning: mpirun, which provides PMIx, exited with code %d:\n%s", e.Exit.shellCode(), output)
	}
	if e.Kind == kindExited && e.Exit.Code == exitNoMPI && r.container != nil {
		r.notef("Warning: --mpi=%s has no effect, because the nodes have no Open MPI outside the container", r.Options["mpi"])
	}
	if e.Kind == kindExited || e.err != nil {
		r.broadcast(&message{Kind: kindNoMPI})
	}
	return append(output, e.Data[:min(len(e.Data), chunkBytes-len(output))]...)
}

// recordExit reports whether a task failed.
func (r *stepRun) recordExit(e nodeEvent) bool {
	outOfMemory := r.result.OutOfMemory || e.Exit.OutOfMemory
	if e.Exit.shellCode() > r.result.shellCode() {
		r.result = e.Exit
	}
	r.result.OutOfMemory = outOfMemory
	switch host := r.Hosts[r.Step.Nodes[e.node].Index]; {
	case r.problem != "":
	case e.Exit.OutOfMemory:
		r.problem = fmt.Sprintf("step %d ran out of memory on node %s; raise --mem", r.ID, host)
	case e.Text != "":
		r.problem = fmt.Sprintf("step %d did not start on node %s: %s", r.ID, host, e.Text)
	}
	if e.Exit.shellCode() != 0 {
		r.failures = append(r.failures, taskFailure{e.node, e.Task, e.Exit})
	}
	return e.Exit.shellCode() != 0
}

// reportFailures prints one line for each way in which tasks on a node have failed.
func (r *stepRun) reportFailures(node int) {
	for {
		i := slices.IndexFunc(r.failures, func(f taskFailure) bool { return f.node == node })
		if i < 0 {
			return
		}
		var tasks []int
		first := r.failures[i]
		r.failures = slices.DeleteFunc(r.failures, func(f taskFailure) bool {
			if f.node != node || f.exit != first.exit {
				return false
			}
			tasks = append(tasks, f.task)
			return true
		})
		slices.Sort(tasks)
		noun, how := "task", fmt.Sprintf("Exited with exit code %d", first.Code)
		if len(tasks) > 1 {
			noun = "tasks"
		}
		if first.OutOfMemory {
			how = "Out Of Memory"
		} else if first.Signal != 0 {
			how = capitalize(syscall.Signal(first.Signal).String())
		}
		r.streams.restoreTerminal()
		r.notef("error: %s: %s %s: %s", r.Hosts[r.Step.Nodes[node].Index], noun, slurm.FoldNumbers(formatNumbers(tasks)), how)
	}
}

func (r *stepRun) handleSignal(sig syscall.Signal, send func(syscall.Signal)) {
	switch {
	case sig == syscall.SIGWINCH:
		r.broadcast(&message{Kind: kindResize, Size: r.streams.windowSize()})
	case sig == syscall.SIGHUP || sig == syscall.SIGQUIT || sig == syscall.SIGINT && r.Options.Has("quit-on-interrupt"):
		send(syscall.SIGKILL)
	case sig == syscall.SIGINT && !r.Options.Has("disable-status") && time.Since(r.lastInterrupt) > time.Second:
		r.lastInterrupt = time.Now()
		r.notef("interrupt (one more within 1 sec to abort)")
	default:
		send(sig)
	}
}
