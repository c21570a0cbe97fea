package slurmnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/slurm"
)

const (
	// defaultGrace applies if the job has no grace period.
	defaultGrace = 30 * time.Second

	ownerTimeout      = time.Minute // an allocation ends if its command is disconnected for this long
	lookupTimeout     = 5 * time.Second
	clusterTimeout    = 5 * time.Second // for a request to the servers
	broadcastTimeout  = 15 * time.Second
	maxStepErrorBytes = 512
	maxBroadcasts     = 128 // concurrent requests to other nodes, and concurrent lookups
)

// head is the additional state of rank 0.
type head struct {
	node    *node
	cluster func() pb.ClusterServiceClient
	job     *pb.SlurmAllocation
	hosts   []string // the names in SLURM_JOB_NODELIST
	addrs   []string
	siteEnv slurm.Env // defaults for all nodes of the job
	steps   *stepTable
	script  *script // nil for an allocation without a script

	stepError       atomic.Pointer[string] // the attempt's first
	isErrorRecorded atomic.Bool

	owners   chan int  // changes of the number of connected owners
	released chan exit // from the owner of an allocation
}

func newHead(n *node, cluster func() pb.ClusterServiceClient) (*head, error) {
	h := &head{node: n, cluster: cluster, job: &pb.SlurmAllocation{}, owners: make(chan int), released: make(chan exit, 1)}
	data, err := readDeliveredFile(slurm.AllocationFile)
	if err == nil {
		err = proto.Unmarshal(data, h.job)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the job's allocation: %w", err)
	}
	h.hosts = resolvableNames(h.job.Nodes)
	for _, n := range h.job.Nodes {
		h.addrs = append(h.addrs, rankaddr.Join(n.Host, n.Port))
	}
	if len(h.addrs) == 1 { // the node may not be able to reach its own public address
		h.addrs[0] = rankaddr.Join("127.0.0.1", h.job.Nodes[0].Port)
	}
	isRemote := func(n *pb.SlurmNode) bool { return !net.ParseIP(n.Host).IsLoopback() }
	if h.siteEnv = (slurm.Env{}); len(h.addrs) > 1 && !slices.ContainsFunc(h.job.Nodes, isRemote) {
		h.siteEnv["OMPI_MCA_btl_tcp_if_include"] = "lo" // Open MPI excludes that interface by default
	}
	h.steps = newStepTable(h.job, h.hosts)
	if h.job.Spec.Batch {
		h.script, err = newScript(h)
	}
	return h, err
}

func readDeliveredFile(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(os.Getenv("LLMOS_SECRETS"), name))
}

// resolvableNames returns the names of the nodes if all of them resolve, and otherwise the addresses.
// Scripts use the first entry as the address of rank 0.
func resolvableNames(nodes []*pb.SlurmNode) []string {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	names, addrs, failed := make([]string, len(nodes)), make([]string, len(nodes)), make([]bool, len(nodes))
	forEachConcurrently(len(nodes), func(i int) {
		_, err := net.DefaultResolver.LookupHost(ctx, nodes[i].Name)
		if names[i], addrs[i], failed[i] = nodes[i].Name, nodes[i].Host, err != nil; failed[i] {
			cancel()
		}
	})
	// Nodes with one address, as in a development cluster, need their names to stay distinct.
	if slices.Contains(failed, true) && len(slices.Compact(slices.Sorted(slices.Values(addrs)))) == len(addrs) {
		return addrs
	}
	return names
}

func forEachConcurrently(n int, do func(i int)) {
	var all sync.WaitGroup
	slots := make(chan struct{}, maxBroadcasts)
	for i := range n {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			do(i)
		})
	}
	all.Wait()
}

// rank0 returns the value of EnvJob.
func (h *head) rank0() string { return strconv.FormatUint(h.job.Number, 10) + " " + h.addrs[0] }

func (h *head) grace() time.Duration {
	return cmp.Or(time.Duration(h.job.GraceMs)*time.Millisecond, defaultGrace)
}

// run returns the job's exit code after the script or the allocation has ended.
func (h *head) run(signals <-chan os.Signal) (int, error) {
	ended := h.released
	if h.script != nil {
		if err := h.script.start(); err != nil {
			return exitSetupFailed, err
		}
		h.steps.startBatch()
		go func() { ended <- h.script.started().wait() }()
	} else if !slurm.Values(h.job.Spec.Options).Has("no-shell") {
		go h.watchOwners()
	}
	var stopping sync.WaitGroup
	for stopped := false; ; {
		select {
		case result := <-ended:
			stopping.Wait()
			return h.finish(result, stopped), nil
		case sig := <-signals:
			if sig == syscall.SIGTERM && !stopped {
				stopped = true
				h.stop(&stopping)
			} else if sig != syscall.SIGTERM {
				h.forward(sig.(syscall.Signal))
			}
		}
	}
}

// stop stops the script and the tasks on this node. The other nodes get the signal from
// their agents.
func (h *head) stop(stopping *sync.WaitGroup) {
	h.steps.close()
	stopping.Go(h.node.stopLaunches)
	stopping.Go(func() { h.steps.awaitIdle() })
	if h.script == nil {
		h.release(exit{})
		return
	}
	h.script.started().stop(h.grace())
	stopping.Go(func() {
		h.script.printError(fmt.Sprintf("slurmstepd: error: *** JOB %d ON %s CANCELLED AT %s%s ***\n", h.job.Number, h.hosts[0], time.Now().Format(slurm.TimeLayout), h.stopCause()))
	})
}

// stopCause asks the servers why the job is being stopped, and returns Slurm's words for the cause.
func (h *head) stopCause() string {
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	v, _ := h.cluster().GetJob(ctx, &pb.GetJobRequest{JobId: os.Getenv("LLMOS_JOB_ID")})
	switch compat.AttemptEndKind(v.GetAttempt()) {
	case pb.EndKind_END_KIND_TIME_LIMIT:
		return " DUE TO TIME LIMIT"
	case pb.EndKind_END_KIND_REQUEUED, pb.EndKind_END_KIND_HUNG, pb.EndKind_END_KIND_SLOW, pb.EndKind_END_KIND_EXHAUSTION_PREDICTED:
		return " DUE TO JOB REQUEUE"
	case pb.EndKind_END_KIND_PREEMPTED, pb.EndKind_END_KIND_DRAINED:
		return " DUE TO PREEMPTION"
	case pb.EndKind_END_KIND_NODE_FAILED, pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED:
		return " DUE TO NODE FAILURE"
	}
	return ""
}

// forward passes on a signal from the agent. Every node gets such a signal, but only rank 0 acts on
// the time limit warning.
func (h *head) forward(sig syscall.Signal) {
	if sig != syscall.SIGXCPU {
		h.node.signalTasks(Signal{Number: int(sig)})
	} else if w, err := slurm.ParseWarning(h.job.Spec.Options["signal"]); err == nil {
		go func() { _ = h.signalJob(Signal{Number: w.Signal, Script: w.ScriptOnly, Tasks: !w.ScriptOnly}) }()
	}
}

func (h *head) signalJob(s Signal) error {
	if s.Script && h.script != nil {
		h.script.signal(syscall.Signal(s.Number), s.Children)
	}
	if !s.Tasks {
		return nil
	}
	h.node.signalTasks(s)
	return h.broadcast(&request{SignalTasks: &s})
}

// broadcast sends a request to all other nodes.
func (h *head) broadcast(req *request) error {
	ctx, cancel := context.WithTimeout(context.Background(), broadcastTimeout)
	defer cancel()
	errs := make([]error, len(h.addrs)-1)
	forEachConcurrently(len(errs), func(i int) { _, errs[i] = h.node.client.call(ctx, i+1, h.addrs[i+1], req) })
	return errors.Join(errs...)
}

// finish ends the steps and the other tasks, and returns the exit code of this task.
func (h *head) finish(result exit, stopped bool) int {
	h.steps.close()
	h.steps.endBatch(result)
	var dismissed error
	var others sync.WaitGroup
	if !stopped {
		others.Go(func() { dismissed = h.broadcast(&request{Dismiss: true}) })
	}
	h.node.killLaunches()
	if h.script != nil {
		h.script.cleanUp()
	}
	h.recordStepError()
	h.recordSteps(result)
	others.Wait()
	switch {
	case stopped:
		return exitStopped
	case dismissed != nil && result.shellCode() == 0: // the job would otherwise never end
		fmt.Fprintf(os.Stderr, "llmos: the script succeeded, but a node did not end its task: %v\n", dismissed)
		return 1
	}
	return result.shellCode()
}

// recordSteps stores the steps for sacct, unless the job's own record implies them.
func (h *head) recordSteps(result exit) {
	steps := h.steps.records()
	if len(steps) == 0 || len(steps) == 1 && steps[0].Id == slurm.BatchStep && result.Signal == 0 && h.job.Restarts == 0 {
		return
	}
	if err := h.updateJob(&pb.SlurmChange{Steps: steps}); err != nil {
		fmt.Fprintf(os.Stderr, "llmos: cannot record the job's steps for sacct: %v\n", err)
	}
}

// noteStepError records the first step error of the attempt.
func (h *head) noteStepError(text string) {
	text = truncate("in attempt "+os.Getenv("LLMOS_EPOCH")+", "+slurm.Printable(text), maxStepErrorBytes)
	if h.stepError.CompareAndSwap(nil, &text) {
		h.recordStepError()
	}
}

func (h *head) recordStepError() {
	if text := h.stepError.Load(); text != nil && !h.isErrorRecorded.Load() {
		err := h.updateJob(&pb.SlurmChange{StepError: *text})
		h.isErrorRecorded.Store(err == nil)
	}
}

func (h *head) updateJob(change *pb.SlurmChange) error {
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	_, err := h.cluster().UpdateJobs(ctx, &pb.UpdateJobsRequest{JobIds: []string{os.Getenv("LLMOS_JOB_ID")}, Change: &pb.JobChange{Slurm: change}})
	return err
}

func (h *head) release(result exit) {
	select {
	case h.released <- result:
	default:
	}
}

// watchOwners ends an allocation whose salloc or srun has disappeared.
func (h *head) watchOwners() {
	for connected := 0; ; {
		var timeout <-chan time.Time
		if connected == 0 {
			timeout = time.After(ownerTimeout)
		}
		select {
		case change := <-h.owners:
			connected += change
		case <-timeout:
			fmt.Fprintf(os.Stderr, "llmos: the command that made this allocation has not been connected for %s; ending the job\n", ownerTimeout)
			h.release(exit{Code: 1})
		}
	}
}

func (h *head) handle(c *conn, req *request) error {
	switch {
	case req.Describe:
		return c.send(&message{Kind: kindDone, Description: &Description{Job: h.job, Hosts: h.hosts, Steps: h.steps.records()}})
	case req.SignalJob != nil:
		if err := h.signalJob(*req.SignalJob); err != nil {
			return err
		}
		return c.send(&message{Kind: kindDone})
	case req.StepError != "":
		h.noteStepError(req.StepError)
		return c.send(&message{Kind: kindDone})
	case req.Step != nil:
		return h.serveStep(c, req.Step)
	case req.Own && h.script == nil:
		h.owners <- 1
		if m, err := c.receive(); err == nil {
			h.release(m.Exit)
		}
		h.owners <- -1
		return nil
	}
	return errors.New("the job's llmos version does not support this request")
}

// serveStep holds the resources of a step until the client reports its end or disconnects.
func (h *head) serveStep(c *conn, req *stepRequest) error {
	results := make(chan exit, 1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer cancel()
		m, err := c.receive()
		if err != nil {
			m.Exit = exit{Signal: int(syscall.SIGKILL)}
		}
		results <- m.Exit
	}()
	step, err := h.steps.acquire(ctx, req, func() { _ = c.send(&message{Kind: kindWaiting}) })
	if err != nil {
		return err
	}
	g := &grant{ID: step.id, Grace: h.grace(), Step: step.layout, Hosts: h.hosts, Addrs: h.addrs, Env: slurm.JobEnv(h.job, h.hosts), SiteEnv: h.siteEnv}
	if g.Env[EnvJob] = h.rank0(); h.script != nil {
		g.Defaults = h.script.defaults
	}
	_ = c.send(&message{Kind: kindAccepted, Grant: g})
	h.steps.release(step, <-results)
	return c.send(&message{Kind: kindDone})
}
