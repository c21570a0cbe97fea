package slurmnode

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

const (
	exitSetupFailed = 78 // EX_CONFIG
	exitStopped     = 128 + int(syscall.SIGTERM)

	maxConnections   = 4096 // including connections that are not authenticated yet
	acceptRetryDelay = 100 * time.Millisecond
)

// forwardedSignals are the signals from the agent that a node passes on to its tasks.
var forwardedSignals = []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM}

// node is the state of slurm.NodeCommand in one task.
type node struct {
	env        *nodeEnv
	client     *Client
	containers *containerTable
	head       *head // nil unless this is rank 0

	dismissed chan struct{}
	dismiss   func()

	mu       sync.Mutex
	launches map[*launch]bool
	closed   bool // no further launches start
	running  sync.WaitGroup
}

// Main runs slurm.NodeCommand and returns its exit code. cluster connects to the servers through the
// task's agent.
func Main(args []string, cluster func() pb.ClusterServiceClient) int {
	code, err := exitSetupFailed, errors.New("this is an internal command; llmos runs it in the tasks of Slurm jobs")
	switch {
	case len(args) >= 2 && args[0] == slurm.ContainerArgument:
		code, err = runContainer(args[1], slices.Contains(args[2:], slurm.NoRuntimeArgument))
	case len(args) > 2 && args[0] == limitsArgument:
		return execWithLimits(args[1], args[2:])
	case os.Getenv(envPort) == "":
	case len(args) == 0:
		code, err = runNode(cluster)
	case len(args) == 2 && args[0] == rankArgument:
		code, err = runPlaceholder(args[1])
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "llmos: %v\n", err)
	}
	return code
}

func runNode(cluster func() pb.ClusterServiceClient) (_ int, err error) {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, append(forwardedSignals, syscall.SIGTERM, syscall.SIGXCPU)...)
	n := &node{launches: map[*launch]bool{}, dismissed: make(chan struct{})}
	n.dismiss = sync.OnceFunc(func() { close(n.dismissed) })
	if n.client, err = LocalClient(); err != nil {
		return exitSetupFailed, err
	}
	if n.env, err = newNodeEnv(os.Environ()); err != nil {
		return exitSetupFailed, err
	}
	n.containers = newContainerTable(n.env.tempDir)
	listener, err := net.Listen("tcp", ":"+os.Getenv(envPort))
	if err != nil {
		return exitSetupFailed, fmt.Errorf("cannot listen for steps: %w", err)
	}
	if os.Getenv("RANK") == "0" {
		if n.head, err = newHead(n, cluster); err != nil {
			return exitSetupFailed, err
		}
	}
	go n.serve(listener)
	if n.head != nil {
		return n.head.run(signals)
	}
	for {
		select {
		case <-n.dismissed:
			n.killLaunches()
			return 0, nil
		case sig := <-signals:
			if sig == syscall.SIGTERM {
				n.stopLaunches()
				return exitStopped, nil
			} else if sig != syscall.SIGXCPU { // rank 0 distributes the time limit warning
				n.signalTasks(Signal{Number: int(sig.(syscall.Signal))})
			}
		}
	}
}

func (n *node) serve(listener net.Listener) {
	slots := make(chan struct{}, maxConnections)
	for {
		slots <- struct{}{}
		raw, err := listener.Accept()
		if err != nil { // such as too many open files
			<-slots
			time.Sleep(acceptRetryDelay)
			continue
		}
		go func() {
			defer func() { <-slots }()
			c := newConn(tls.Server(raw, n.client.tls))
			defer c.close()
			var req request
			_ = raw.SetDeadline(time.Now().Add(handshakeTimeout))
			if c.decoder.Decode(&req) == nil && raw.SetDeadline(time.Time{}) == nil {
				n.handle(c, &req)
			}
		}()
	}
}

func (n *node) handle(c *conn, req *request) {
	var err error
	switch {
	case req.Launch != nil || req.ContainerLaunch != nil:
		err = n.serveLaunch(c, cmp.Or(req.Launch, req.ContainerLaunch))
	case req.Rank != nil:
		n.servePlaceholder(c, req.Rank)
	case req.SignalTasks != nil:
		n.signalTasks(*req.SignalTasks)
		_ = c.send(&message{Kind: kindDone})
	case req.Dismiss:
		_ = c.send(&message{Kind: kindDone})
		n.dismiss()
	case n.head != nil:
		err = n.head.handle(c, req)
	default:
		err = fmt.Errorf("the job's llmos version does not support this request to %s", slurm.NodeCommand)
	}
	if err != nil {
		_ = c.send(&message{Kind: kindFailed, Text: err.Error()})
	}
}

//lint:ignore ST1005 Slurm's words
var errJobEnding = errors.New("Job/step already completing or completed")

// register adds a launch. The caller must call unregister.
func (n *node) register(l *launch) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return errJobEnding
	}
	n.launches[l] = true
	n.running.Add(1)
	return nil
}

func (n *node) unregister(l *launch) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.launches, l)
	n.running.Done()
}

func (n *node) findLaunches(match func(*launch) bool) (found []*launch) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for l := range n.launches {
		if match(l) {
			found = append(found, l)
		}
	}
	return found
}

// signalTasks signals the tasks of this node. It omits the helpers of MPI steps, which end with their
// steps.
func (n *node) signalTasks(s Signal) {
	launches := n.findLaunches(func(l *launch) bool {
		return (!s.OneStep || l.StepID == s.Step) && (l.StepID != hiddenStepID || s.Number == int(syscall.SIGKILL))
	})
	signalLaunches(launches, syscall.Signal(s.Number))
}

func signalLaunches(launches []*launch, sig syscall.Signal) {
	forEachConcurrently(len(launches), func(i int) { launches[i].signal(sig) })
}

// closeLaunches rejects new launches, and returns the running ones.
func (n *node) closeLaunches() []*launch {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	return slices.Collect(maps.Keys(n.launches))
}

// stopLaunches stops all steps and waits for them to end. Hidden steps end with their clients.
func (n *node) stopLaunches() {
	for _, l := range n.closeLaunches() {
		if l.StepID != hiddenStepID {
			l.stop()
		}
	}
	n.running.Wait()
}

// killLaunches kills all tasks and waits for them to exit.
func (n *node) killLaunches() {
	launches := n.closeLaunches()
	signalLaunches(launches, syscall.SIGKILL)
	for _, l := range launches {
		time.AfterFunc(flushTimeout, l.conn.close) // a client that reads no output must not delay the end of the job
	}
	n.running.Wait()
}
