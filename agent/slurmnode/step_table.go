package slurmnode

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// maxStepNameBytes leaves most of limits.SlurmStepTextBytes for the node list.
const maxStepNameBytes = 64

// stepTable numbers the steps of a job, holds their resources and keeps their records.
type stepTable struct {
	job *pb.SlurmAllocation

	mu      sync.Mutex
	ledger  *slurm.StepLedger
	nextID  int
	active  int
	waiters []*stepWaiter // in order of arrival
	closed  bool
	idle    sync.Cond       // signaled when active becomes 0
	history []*pb.SlurmStep // at most limits.SlurmSteps ended steps, and all running steps
}

// runningStep is a step that holds its resources.
type runningStep struct {
	id     int
	layout *slurm.Step
	record *pb.SlurmStep // nil for a hidden step
}

// stepWaiter is a request that waits for resources.
type stepWaiter struct {
	req  *stepRequest
	step *runningStep
	err  error
	done chan struct{}
}

func newStepTable(job *pb.SlurmAllocation, hosts []string) *stepTable {
	t := &stepTable{job: job, ledger: slurm.NewStepLedger(job, hosts)}
	t.idle.L = &t.mu
	return t
}

// acquire returns a new step. If the step must wait for others, acquire first calls waiting.
func (t *stepTable) acquire(ctx context.Context, req *stepRequest, waiting func()) (*runningStep, error) {
	w := &stepWaiter{req: req, done: make(chan struct{})}
	t.mu.Lock()
	answered := t.tryStart(w)
	if !answered {
		t.waiters = append(t.waiters, w)
	}
	t.mu.Unlock()
	if answered {
		return w.step, w.err
	}
	waiting()
	select {
	case <-w.done:
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(t.waiters, w); i >= 0 {
		t.waiters, w.err = slices.Delete(t.waiters, i, i+1), ctx.Err()
	}
	return w.step, w.err
}

// tryStart answers a request, unless the request must wait. t.mu must be held.
func (t *stepTable) tryStart(w *stepWaiter) bool {
	layout, err := (*slurm.Step)(nil), errJobEnding
	if !t.closed {
		layout, err = t.ledger.Acquire(w.req.Options)
	}
	if errors.Is(err, slurm.ErrBusy) {
		return false
	}
	defer close(w.done)
	if w.err = err; err != nil {
		return true
	}
	t.active++
	if w.step = (&runningStep{id: hiddenStepID, layout: layout}); !w.req.Hidden {
		w.step.id, w.step.record = t.nextID, t.addRecord(t.nextID, w.req.Name, layout)
		t.nextID++
	}
	return true
}

func (t *stepTable) addRecord(id int, name string, layout *slurm.Step) *pb.SlurmStep {
	r := &pb.SlurmStep{Id: int32(id), Name: truncate(name, maxStepNameBytes), NodeCount: int32(len(layout.Nodes)), Tasks: int32(layout.Tasks), StartedMs: time.Now().UnixMilli()}
	var hosts []string
	for _, n := range layout.Nodes {
		hosts, r.Cpus, r.Gpus = append(hosts, t.job.Nodes[n.Index].Name), r.Cpus+int32(n.CPUs), r.Gpus+int32(len(n.GPUs))
	}
	r.Nodes = truncate(slurm.FoldHosts(hosts), limits.SlurmStepTextBytes-maxStepNameBytes)
	if i := slices.IndexFunc(t.history, func(s *pb.SlurmStep) bool { return s.EndedMs != 0 }); i >= 0 && len(t.history) >= limits.SlurmSteps {
		t.history = slices.Delete(t.history, i, i+1)
	}
	t.history = append(t.history, r)
	return r
}

func truncate(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

// release frees the resources of a step, and starts the waiting steps that now fit.
func (t *stepTable) release(s *runningStep, result exit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ledger.Release(s.layout)
	endRecord(s.record, result)
	t.waiters = slices.DeleteFunc(t.waiters, t.tryStart)
	if t.active--; t.active == 0 {
		t.idle.Broadcast()
	}
}

func endRecord(r *pb.SlurmStep, result exit) {
	if result.OutOfMemory && r.GetId() != slurm.BatchStep {
		result = exit{Signal: slurm.OutOfMemorySignal}
	}
	if r != nil && r.EndedMs == 0 {
		r.EndedMs, r.ExitCode, r.Signal = time.Now().UnixMilli(), int32(result.Code), int32(result.Signal)
	}
}

// close rejects all further steps, including those that are waiting.
func (t *stepTable) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.waiters = slices.DeleteFunc(t.waiters, t.tryStart)
}

// awaitIdle waits until no step is running.
func (t *stepTable) awaitIdle() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.active > 0 {
		t.idle.Wait()
	}
}

func (t *stepTable) startBatch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := t.job.Nodes[0]
	t.addRecord(slurm.BatchStep, "batch", &slurm.Step{Tasks: 1, Nodes: []slurm.StepNode{{CPUs: int(first.Cpus), GPUs: firstNumbers(int(first.Gpus))}}})
}

// endBatch records the result of the script. The steps that are still running are about to be killed.
func (t *stepTable) endBatch(result exit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.history {
		if r.Id == slurm.BatchStep {
			endRecord(r, result)
		} else {
			endRecord(r, exit{Signal: int(syscall.SIGKILL)})
		}
	}
}

// records returns the batch script and the latest steps, in the order of their IDs.
func (t *stepTable) records() (steps []*pb.SlurmStep) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, r := range t.history {
		if r.Id == slurm.BatchStep || len(t.history)-i < limits.SlurmSteps {
			steps = append(steps, proto.CloneOf(r))
		}
	}
	slices.SortFunc(steps, func(a, b *pb.SlurmStep) int { return int(a.Id - b.Id) })
	return steps
}
