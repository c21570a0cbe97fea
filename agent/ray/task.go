package ray

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/taskconventions"
	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

const (
	joinTimeout   = 10 * time.Minute // how long a task waits for the whole cluster to start
	probeInterval = time.Second      // how often a task checks that Ray's daemons are running
	// Exit delay after the loss of rank 0, so that the failure of rank 0 is reported first.
	headLostExitDelay = 15 * time.Second
)

// rankEnvVars are the variables that describe the tasks as ranks of torch.distributed. Ray's actors
// would inherit them, and libraries in an actor would then try to join the wrong process group. Ray
// Train sets its own values.
var rankEnvVars = []string{"RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "NODE_RANK", "MASTER_ADDR", "MASTER_PORT", "PET_MASTER_PORT"}

// task holds the state of TaskCommand in one task.
type task struct {
	Node
	group      collective.Config
	command    []string // the job's command
	program    string   // path of the ray command
	tempDir    string   // Ray's directory for sockets and logs
	env        []string // environment of Ray and of the job's command
	children   *reaper
	raySession int // session ID of Ray's daemons

	// stopped is canceled when the task receives its stop signal.
	stopped      context.Context
	stopSignal   syscall.Signal
	otherSignals chan os.Signal
}

func newTask(node Node, group collective.Config, command []string) (*task, error) {
	t := &task{Node: node, group: group, command: command, stopSignal: taskconventions.StopSignal(node.StopSignal), otherSignals: make(chan os.Signal, 4)}
	t.stopped, _ = signal.NotifyContext(context.Background(), t.stopSignal) // the handler stays until the process exits
	for _, name := range taskconventions.StopSignalNames() {
		if sig := taskconventions.StopSignal(name); sig != t.stopSignal {
			signal.Notify(t.otherSignals, sig)
		}
	}
	t.env = slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return name == NodeEnvVar || slices.Contains(rankEnvVars, name)
	})
	var err error
	if t.program, err = findRay(command[0]); err != nil {
		return nil, err
	}
	if t.tempDir, err = makeTempDir(group.Rank); err != nil {
		return nil, err
	}
	t.children, err = startReaper()
	return t, err
}

// runHead starts the head, waits for the workers, and runs the job's command.
func (t *task) runHead() (int, error) {
	if _, err := exec.LookPath(t.command[0]); err != nil && !errors.Is(err, exec.ErrDot) {
		return commandError(err)
	}
	workers, err := listenForWorkers(t.group)
	if err != nil {
		return exitSetupFailed, err
	}
	starting, cancel := context.WithTimeout(t.stopped, joinTimeout)
	defer cancel()
	if err = t.startRay(starting); err == nil {
		err = workers.waitUntilJoined(starting)
	}
	if err != nil {
		return t.startFailure(err)
	}
	dashboard := t.Ports[taskconventions.RayDashboardPort]
	logf("the Ray cluster is ready; to open its dashboard, run: llmos forward %s 8265:%d", os.Getenv("LLMOS_JOB_ID"), dashboard)
	code, err := t.runCommand(t.watchDaemons(taskconventions.RayPort, taskconventions.RayNodePort))
	workers.dismiss()
	return code, err
}

// runWorker joins the head, and waits until the job's command has exited.
func (t *task) runWorker() (int, error) {
	starting, cancel := context.WithTimeout(t.stopped, joinTimeout)
	defer cancel()
	head, err := dialHead(starting, t.group)
	if err != nil {
		return t.startFailure(err)
	}
	defer head.Close()
	if err := head.waitFor(starting, headStarted); err != nil {
		return t.headLost(err)
	}
	if err := t.startRay(starting); err != nil {
		return t.startFailure(err)
	}
	logf("rank %d joined the Ray cluster; rank 0 runs the command and logs the output of Ray's tasks and actors", t.group.Rank)
	if err := head.send(workerJoined); err != nil {
		return t.headLost(err)
	}
	// The stop signal does not end this wait. The shim kills the task after the grace period.
	dismissed := make(chan error, 1)
	go func() { dismissed <- head.waitFor(context.Background(), commandExited) }()
	select {
	case err := <-dismissed:
		if err != nil {
			return t.headLost(err)
		}
		return 0, nil
	case port := <-t.watchDaemons(taskconventions.RayNodePort):
		return exitRayFailed, t.daemonError(port)
	}
}

// startFailure returns the task's result after the cluster did not start.
func (t *task) startFailure(err error) (int, error) {
	if t.stopped.Err() != nil {
		return 128 + int(t.stopSignal), nil
	}
	return exitRayFailed, err
}

// headLost returns the result of a worker whose connection to rank 0 has failed.
func (t *task) headLost(err error) (int, error) {
	_ = ctxtime.Sleep(t.stopped, headLostExitDelay)
	return t.startFailure(fmt.Errorf("lost the connection to Ray's head in rank 0: %w; see the log of rank 0", err))
}

// startRay runs `ray start`, which exits after the node has joined the cluster. Ray's daemons keep
// running in a session of their own.
func (t *task) startRay(ctx context.Context) error {
	args, err := t.startArgs(t.group.Rank, t.tempDir, availableSharedMemory())
	if err != nil {
		return err
	}
	// After a success, the output only advises commands that do not apply to a job, such as `ray stop`.
	output, err := os.Create(filepath.Join(t.tempDir, "start.log"))
	if err != nil {
		return err
	}
	defer output.Close()
	cmd := exec.Command(t.program, args...)
	cmd.Env = slices.Concat(t.env, t.metricsPortEnv())
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	pid, exited, err := t.children.start(cmd)
	if err != nil {
		return fmt.Errorf("cannot start Ray: %w", err)
	}
	t.raySession = pid
	select {
	case code := <-exited:
		if code == 0 {
			return nil
		}
		err = fmt.Errorf("ray start exited with code %d; its output is above", code)
	case <-ctx.Done():
		err = fmt.Errorf("ray start did not finish within %v; check that this node can reach %s", joinTimeout, t.Head)
	}
	if t.stopped.Err() == nil {
		printTail(t.rayLogPath("raylet.err"))
		printTail(output.Name())
	}
	return err
}

// watchDaemons returns a channel that receives one of the port names when a daemon stops listening on
// that port. Ray continues without a failed node, and a placement group would wait forever for a
// replacement. The task fails instead, so that llmos can restart the job.
func (t *task) watchDaemons(ports ...string) <-chan string {
	failed := make(chan string, 1)
	go func() {
		for range time.Tick(probeInterval) {
			for _, name := range ports {
				conn, err := net.DialTimeout("tcp", net.JoinHostPort(t.Host, strconv.Itoa(t.Ports[name])), probeInterval)
				if err == nil {
					conn.Close()
				} else if errors.Is(err, syscall.ECONNREFUSED) { // a timeout only means that the node is busy
					failed <- name
					return
				}
			}
		}
	}()
	return failed
}

// daemonError prints the end of the log of the daemon that listened on the named port, and returns
// an error that reports the daemon's exit.
func (t *task) daemonError(port string) error {
	daemon := "raylet"
	if port == taskconventions.RayPort {
		daemon = "gcs_server"
	}
	for _, suffix := range []string{".out", ".err"} {
		printTail(t.rayLogPath(daemon + suffix))
	}
	return fmt.Errorf("the Ray process %s of rank %d has exited; the end of its log is above; if the command runs `ray stop` or `pkill ray`, remove that line", daemon, t.group.Rank)
}

func (t *task) rayLogPath(name string) string {
	return filepath.Join(t.tempDir, "session_latest", "logs", name)
}

// printTail copies the end of a file to the task's log. It ignores a file that it cannot read.
func printTail(path string) {
	const maxTailBytes = 4 << 10
	f, err := os.Open(path)
	if err != nil {
		return
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return
	}
	tail := make([]byte, maxTailBytes)
	n, _ := f.ReadAt(tail, max(0, info.Size()-maxTailBytes))
	if text := strings.TrimSpace(string(tail[:n])); text != "" {
		fmt.Fprintln(os.Stderr, text)
	}
}
