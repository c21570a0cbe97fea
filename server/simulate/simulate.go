// Package simulate replays a workload trace on a simulated cluster in virtual time. It runs the
// real state machine (package fsm, without Raft) and the real controller against simulated agents,
// so the results reflect the production scheduler. The package also reads traces (openb, Philly,
// Pollux and llmos history), writes history exports and draws charts of the results.
//
// A job runs for the duration that the trace specifies, on any device model. A preempted job
// resumes from its last checkpoint and pays a restart overhead. Messages have no latency. Nothing
// fails, except for the device failures that a GangSimulation injects.
package simulate

import (
	"context"
	"fmt"
	"math/rand"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Options configures a simulation. A zero field selects the default.
type Options struct {
	Nodes  []Node
	Jobs   []TraceJob // sorted by submit time, as returned by ReadTrace
	Policy string     // a name from Policies; default "fair"
	Seed   int64      // if nonzero, shuffles jobs with equal submit times

	Checkpoint time.Duration // work between checkpoints; default 10 min; negative means no work is lost
	Restart    time.Duration // from a restart to the first useful step; default 30 s; negative means 0

	Progress func(finished, all int) // called periodically; may be nil
}

// Defaults for Options, and limits on a simulation.
const (
	DefaultCheckpointInterval = 10 * time.Minute
	DefaultRestartOverhead    = 30 * time.Second
	maxStallDuration          = 400 * 24 * time.Hour // virtual time with no running or arriving job
	maxRoundsPerInstant       = 100_000              // control loop iterations without time advancing
)

func (o Options) withDefaults() (Options, error) {
	if len(o.Nodes) == 0 {
		return o, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the cluster has no nodes").Hint("specify a node list, or a cluster shape such as 64x8xH100-80GB").At("nodes", 0)
	}
	if len(o.Jobs) == 0 {
		return o, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the trace has no jobs that ran").Hint("use a history that contains jobs with a start time and an end time").At("trace", 0)
	}
	if o.Policy == "" {
		o.Policy = DefaultPolicy
	}
	if o.Checkpoint == 0 {
		o.Checkpoint = DefaultCheckpointInterval
	}
	if o.Restart == 0 {
		o.Restart = DefaultRestartOverhead
	}
	o.Restart = max(0, o.Restart)
	if o.Progress == nil {
		o.Progress = func(int, int) {}
	}
	return o, nil
}

// Run simulates one policy. It fails if the policy is unknown, no job fits the cluster, the control
// loop does not converge, or ctx ends.
func Run(ctx context.Context, o Options) (*Result, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	config, err := findPolicy(o.Policy)
	if err != nil {
		return nil, err
	}
	w, err := newSimulation(ctx, o, config)
	if err != nil {
		return nil, err
	}
	if err := w.run(ctx); err != nil {
		return nil, fmt.Errorf("cannot simulate policy %s: %w", o.Policy, err)
	}
	return w.buildResult(), nil
}

// shuffleSimultaneousJobs returns a copy of jobs in which jobs with equal submit times are
// shuffled. A seed of 0 keeps the order.
func shuffleSimultaneousJobs(jobs []TraceJob, seed int64) []TraceJob {
	out := append([]TraceJob(nil), jobs...)
	random := rand.New(rand.NewSource(seed))
	for from := 0; from < len(out); {
		to := from + 1
		for to < len(out) && out[to].Submit == out[from].Submit {
			to++
		}
		if same := out[from:to]; seed != 0 && len(same) > 1 {
			random.Shuffle(len(same), func(a, b int) { same[a], same[b] = same[b], same[a] })
		}
		from = to
	}
	return out
}
