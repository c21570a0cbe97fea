package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file checks that the submit, stop and get operations on each job are linearizable.

const (
	readInterval = 50 * time.Millisecond
	recentOps    = 12 // a reader reads a job from one of this many latest operations
)

// jobState is the part of a job that the model tracks. Every field only grows.
type jobState struct {
	exists   bool
	stopped  bool // a stop was requested
	finished bool
	epoch    uint64
}

// runReader reads recently used jobs through api until ctx is done.
func (w *workload) runReader(ctx context.Context, api pb.ClusterServiceClient, rng *rand.Rand) {
	for ctxtime.Sleep(ctx, readInterval) == nil {
		o := op{kind: "get", job: w.recentJob(rng), calledAt: time.Now()}
		if o.job == "" {
			continue
		}
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		view, err := api.GetJob(opCtx, &pb.GetJobRequest{JobId: o.job})
		cancel()
		if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			continue // a failed read has no effect
		}
		job := view.GetJob()
		o.read = jobState{exists: err == nil, stopped: job.GetStopRequested(), finished: job.GetFinishedMs() != 0, epoch: job.GetEpoch()}
		o.returnedAt = time.Now()
		w.mu.Lock()
		w.reads = append(w.reads, o)
		w.mu.Unlock()
	}
}

func (w *workload) recentJob(rng *rand.Rand) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.history) == 0 {
		return ""
	}
	return w.history[len(w.history)-1-rng.IntN(min(recentOps, len(w.history)))].job
}

// stepJob is the sequential model of one job. Between operations, the cluster may start attempts
// and finish the job. A stop has no effect on a finished job.
func stepJob(s jobState, o op) (legal bool, next jobState) {
	switch o.kind {
	case "submit":
		s.exists = true
		return true, s
	case "stop":
		s.stopped = s.stopped || o.outcome != failed
		return s.exists || o.outcome != acked, s
	}
	got := o.read
	legal = got.exists == s.exists && got.epoch >= s.epoch && (!s.finished || got.finished && got.epoch == s.epoch) &&
		(got.stopped == s.stopped || s.stopped && got.finished)
	s.finished, s.epoch = got.finished, got.epoch
	return legal, s
}

// checkLinearizability returns a violation for each job whose history has no legal sequential order.
func checkLinearizability(history []op) (out []string) {
	model := porcupine.Model{
		Init: func() any { return jobState{} },
		Step: func(state, input, _ any) (bool, any) { return stepJob(state.(jobState), input.(op)) },
	}
	start := time.Now() // a difference of two times uses the monotonic clock
	byJob := map[string][]porcupine.Operation{}
	for _, o := range history {
		if o.job == "" {
			continue
		}
		operation := porcupine.Operation{Input: o, Call: int64(o.calledAt.Sub(start)), Return: int64(o.returnedAt.Sub(start))}
		if o.outcome == unknown {
			operation.Return = math.MaxInt64 // the operation may take effect at any later time
		}
		byJob[o.job] = append(byJob[o.job], operation)
	}
	for job, operations := range byJob {
		if !porcupine.CheckOperations(model, operations) {
			text := fmt.Sprintf("the operations on %s are not linearizable:", job)
			for _, operation := range operations {
				o := operation.Input.(op)
				text += fmt.Sprintf(" [%d, %d] %s %+v;", operation.Call, operation.Return, o.kind, o.read)
			}
			out = append(out, text)
		}
	}
	sort.Strings(out)
	return out
}
