package training

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
)

// Ranks is the number of ranks in the training job.
const Ranks = 4

const pollInterval = 5 * time.Millisecond

// ErrStepTimeout is returned by WaitForStep if no matching step is logged before the timeout.
var ErrStepTimeout = errors.New("the training takes no such step")

// Run is a training job that has been submitted to a cluster.
type Run struct {
	Cluster *rig.Cluster
	StepLog string // path of the file to which rank 0 appends one line per step
	jobID   string
}

// Submit submits a training job with the given number of bytes of model state. Each rank runs the
// current executable with the argument "rank". Submit calls change so that the caller can modify
// the job spec first.
func Submit(ctx context.Context, cluster *rig.Cluster, bytes int64, change func(*pb.JobSpec)) (*Run, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c, err := cluster.Client()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	r := &Run{Cluster: cluster, StepLog: filepath.Join(cluster.Dir, "steps")}
	spec := &pb.JobSpec{Name: "training", Kind: pb.JobKind_JOB_KIND_BATCH, Retries: 1000,
		Checkpoint: &pb.CheckpointSpec{Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST},
		Roles: []*pb.RoleSpec{{Name: "worker", Count: Ranks, Command: []string{self, "rank"},
			Env:       map[string]string{EnvStepLog: r.StepLog, EnvStateBytes: fmt.Sprint(bytes)},
			Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 64<<20 + 2*bytes, Gpus: 1}}}}
	change(spec)
	answer, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "training", Spec: spec})
	if err != nil {
		return nil, err
	}
	r.jobID = answer.JobId
	return r, nil
}

// WaitForStep polls the step log until the latest record satisfies ok, and returns that record. It
// returns ErrStepTimeout on timeout.
func (r *Run) WaitForStep(ctx context.Context, patience time.Duration, ok func(StepRecord) bool) (StepRecord, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, ErrStepTimeout)
	defer cancel()
	for {
		if l, err := ReadLastStep(r.StepLog); err != nil {
			return l, err
		} else if ok(l) {
			return l, nil
		}
		if ctxtime.Sleep(ctx, pollInterval) != nil {
			return StepRecord{}, context.Cause(ctx)
		}
	}
}

// Job fetches the job's current state from the servers.
func (r *Run) Job(ctx context.Context) (*pb.JobView, error) {
	c, err := r.Cluster.Client()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.GetJob(ctx, &pb.GetJobRequest{JobId: r.jobID})
}

// LastRank returns the task of the highest rank and the agent that runs the task.
func (r *Run) LastRank(ctx context.Context) (*pb.Task, *rig.Process, error) {
	return r.Rank(ctx, Ranks-1)
}

// Rank returns the current task of the given rank and the agent that runs the task.
func (r *Run) Rank(ctx context.Context, rank int32) (*pb.Task, *rig.Process, error) {
	view, err := r.Job(ctx)
	if err != nil {
		return nil, nil, err
	}
	for _, t := range view.Tasks {
		if t.Rank != rank || t.Epoch != view.Job.Epoch {
			continue
		}
		for _, a := range r.Cluster.Agents {
			if a.HasTask(t.Id) {
				return t, a, nil
			}
		}
	}
	return nil, nil, fmt.Errorf("no agent runs rank %d", rank)
}
