package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const (
	opTimeout         = 4 * time.Second
	lostAfterMS       = 3000
	maxThinkTime      = 400 * time.Millisecond
	maxUnfinishedJobs = 60 // clients stop submitting at this many unfinished jobs
)

// outcome is the result of an operation as the client observed it.
type outcome int

const (
	acked outcome = iota
	failed
	unknown
)

// op is an entry in the history of client operations.
type op struct {
	kind        string // submit, stop, get, or an operator action: policy, queues, drain
	request     string // request ID of a submit
	job         string
	world       int
	wantFailure string // expected failure reason; empty if the job need not fail
	outcome     outcome
	err         string
	read        jobState // result of a get
	calledAt    time.Time
	returnedAt  time.Time
}

// workload submits and stops jobs and records the result of every operation.
type workload struct {
	client *client.Client
	self   string
	dir    string
	seed   uint64
	wg     sync.WaitGroup

	mu         sync.Mutex
	history    []op // writes
	reads      []op
	replicated []replicatedStep
}

func newWorkload(c *client.Client, self, dir string, seed uint64) *workload {
	return &workload{client: c, self: self, dir: dir, seed: seed}
}

func (w *workload) start(ctx context.Context, n int) {
	for i := range n {
		w.wg.Go(func() {
			w.runClient(ctx, i, rand.New(rand.NewPCG(w.seed, uint64(100+i))))
		})
	}
	w.wg.Go(func() {
		w.runOperator(ctx, rand.New(rand.NewPCG(w.seed, 99)))
	})
}

func (w *workload) wait() { w.wg.Wait() }

func (w *workload) api() pb.ClusterServiceClient { return pb.NewClusterServiceClient(w.client) }

func (w *workload) record(o op) {
	w.mu.Lock()
	defer w.mu.Unlock()
	o.returnedAt = time.Now()
	w.history = append(w.history, o)
}

// runClient simulates one user. It submits jobs, stops some of them, and pauses between operations.
func (w *workload) runClient(ctx context.Context, id int, rng *rand.Rand) {
	before := ""
	for n := 0; ctx.Err() == nil; n++ {
		request := fmt.Sprintf("chaos-%d-%d-%d", w.seed, id, n)
		spec := w.randomSpec(rng, before)
		job := w.submit(ctx, request, spec, "")
		before = job
		if job != "" && rng.IntN(4) == 0 {
			_ = ctxtime.Sleep(ctx, time.Duration(rng.Int64N(int64(maxThinkTime))))
			w.stop(ctx, job)
		}
		_ = ctxtime.Sleep(ctx, time.Duration(rng.Int64N(int64(maxThinkTime))))
		w.throttle(ctx)
	}
}

// throttle waits while the cluster has too many unfinished jobs, so that the run can settle in
// bounded time.
func (w *workload) throttle(ctx context.Context) {
	for ctx.Err() == nil {
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		status, err := w.client.GetStatus(opCtx, &pb.GetStatusRequest{})
		cancel()
		if err != nil || status.JobsPending+status.JobsRunning < maxUnfinishedJobs {
			return
		}
		_ = ctxtime.Sleep(ctx, maxThinkTime)
	}
}

// submit submits a job and returns the job ID, or "" if the submission was not acknowledged. The
// last argument is the expected failure reason, or "" if the job need not fail.
func (w *workload) submit(ctx context.Context, request string, spec *pb.JobSpec, ends string) string {
	opCtx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	o := op{kind: "submit", request: request, world: int(spec.Roles[0].Count), wantFailure: ends, calledAt: time.Now()}
	answer, err := w.client.SubmitJob(opCtx, &pb.SubmitJobRequest{RequestId: request, Spec: spec})
	o.outcome, o.err = classifyOutcome(err)
	if err == nil {
		o.job = answer.JobId
	}
	w.record(o)
	return o.job
}

func (w *workload) stop(ctx context.Context, job string) {
	opCtx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	o := op{kind: "stop", job: job, calledAt: time.Now()}
	_, err := w.client.StopJob(opCtx, &pb.StopJobRequest{JobId: job, Reason: "chaos"})
	o.outcome, o.err = classifyOutcome(err)
	w.record(o)
}

// classifyOutcome returns the outcome and message for err. The outcome is failed only if the
// operation was definitely not applied.
func classifyOutcome(err error) (outcome, string) {
	if err == nil {
		return acked, ""
	}
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_INVALID, pb.ErrorKind_ERROR_KIND_NOT_FOUND, pb.ErrorKind_ERROR_KIND_CONFLICT,
		pb.ErrorKind_ERROR_KIND_NO_CAPACITY, pb.ErrorKind_ERROR_KIND_DENIED:
		return failed, err.Error()
	}
	return unknown, err.Error()
}

func (w *workload) addCounts(r *report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.Reads, r.Replicated = len(w.reads), len(w.replicated)
	for _, o := range w.history {
		switch o.outcome {
		case acked:
			r.AckedOps++
			r.Acked[o.kind]++
		case failed:
			r.FailedOps++
		default:
			r.UnknownOps++
		}
	}
}
