// Command recovery measures how long a training job stalls after a failure, from the kill to the
// job's next step. The cluster consists of real processes on the local machine.
//
// The command kills either a rank's host or only the rank, for a job that checkpoints to disk and
// for a job that checkpoints to memory. The cost of a checkpoint is also reported. The ranks run
// this same binary (`recovery rank`). No thresholds are enforced. Run the command with `make
// bench-recovery`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/stats"
	"llmos/test/bench/training"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	agents                   = 4
	settledSteps             = 300 // steps to wait after a checkpoint before a kill, so that the checkpoint has been collected
	baselineSteps            = 40  // steps before a checkpoint that determine the normal step time
	waitTimeout              = 3 * time.Minute
	memoryCheckpointInterval = 30 * time.Second
	maxCheckpointOverhead    = 0.005 // target for the maximum fraction of time spent on checkpoints
)

type options struct {
	bin    string
	rounds int
	bytes  int64
	only   string
}

// scenario is one combination of failure and checkpoint storage to measure.
type scenario struct {
	name   string
	bytes  int64
	memory bool
	kill   func(*testbed, context.Context) error
}

func main() {
	var err error
	if len(os.Args) == 2 && os.Args[1] == "rank" {
		err = training.RunRank()
	} else {
		var o options
		flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
		flag.IntVar(&o.rounds, "rounds", 5, "how often each is killed")
		flag.Int64Var(&o.bytes, "state", 1<<30, "bytes that rank 0 saves, where a rank is killed")
		flag.StringVar(&o.only, "only", "", "measure only what has this in its name, such as memory")
		flag.Parse()
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "recovery:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for _, k := range []scenario{
		{"a host killed, saved on disk", 1 << 10, false, (*testbed).killHost},
		{"a rank killed, saved on disk", o.bytes, false, (*testbed).killRank},
		{"a rank killed, saved in memory", o.bytes, true, (*testbed).killRank},
		{"a host killed, saved in memory", o.bytes, true, (*testbed).killHost},
	} {
		if !strings.Contains(k.name, o.only) {
			continue
		}
		gaps, steps, err := measure(ctx, o, k)
		if err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}
		slices.SortFunc(gaps, func(a, b stall) int { return int(a.withoutLoading() - b.withoutLoading()) })
		fmt.Printf("%s, %d bytes of state: next step after %s (median of %d; %v), without what the ranks took to load\n",
			k.name, k.bytes, gaps[len(gaps)/2].withoutLoading().Round(10*time.Millisecond), len(gaps), gaps)
		if own, after := checkpointCosts(steps); k.bytes == o.bytes {
			fmt.Printf("  a save holds up the steps by %s while the script writes, and by %s while it is taken and sent: %.1f %% of the time with one in %s, %.1f %% with one in %s\n",
				own, after, 100*(own+after).Seconds()/memoryCheckpointInterval.Seconds(), memoryCheckpointInterval, 100*maxCheckpointOverhead, time.Duration(float64(own+after)/maxCheckpointOverhead).Round(time.Second))
		}
	}
	return nil
}

// checkpointCosts returns the median delay that a checkpoint adds to training. own is the delay of
// the step that saves the checkpoint, and after is the total delay of the next settledSteps steps.
func checkpointCosts(steps []training.StepRecord) (own, after time.Duration) {
	var owns, afters []int64
	for i, l := range steps {
		if l.Saved != l.Step || i < baselineSteps || i+settledSteps >= len(steps) || steps[i-baselineSteps].Epoch != steps[i+settledSteps].Epoch {
			continue
		}
		usual := float64(steps[i-1].AtMS-steps[i-baselineSteps].AtMS) / (baselineSteps - 1)
		owns = append(owns, l.AtMS-steps[i-1].AtMS-int64(usual))
		afters = append(afters, steps[i+settledSteps].AtMS-l.AtMS-int64(usual*settledSteps))
	}
	median := func(ms []int64) time.Duration {
		return time.Duration(max(stats.Median(ms), 0)) * time.Millisecond
	}
	return median(owns), median(afters)
}

// stall is the time from a kill to the next step, and the part of that time spent loading the
// checkpoint.
type stall struct{ total, loading time.Duration }

func (s stall) withoutLoading() time.Duration { return s.total - s.loading }

func (s stall) String() string {
	return fmt.Sprintf("%.2f-%.2f s", s.total.Seconds(), s.loading.Seconds())
}

// measure runs one training job and injects the scenario's failure once per round.
func measure(ctx context.Context, o options, k scenario) (gaps []stall, steps []training.StepRecord, err error) {
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 1, Agents: agents, Devices: "2xH100-80GB", NoSharedDir: true})
	if err != nil {
		return nil, nil, err
	}
	defer end()
	run, err := training.Submit(ctx, cluster, k.bytes, func(spec *pb.JobSpec) {
		if k.memory {
			spec.Checkpoint.MemoryEveryMs = memoryCheckpointInterval.Milliseconds()
			spec.Roles[0].Resources.MemoryBytes += k.bytes
		}
	})
	if err != nil {
		return nil, nil, err
	}
	s := &testbed{Run: run}
	for range o.rounds {
		before, err := s.WaitForStep(ctx, waitTimeout, func(l training.StepRecord) bool { return l.Saved > 0 && l.Step > l.Saved+settledSteps })
		if err != nil {
			return nil, nil, err
		}
		if err := s.waitReplicated(ctx, before.Saved); err != nil {
			return nil, nil, err
		}
		began := time.Now()
		if err := k.kill(s, ctx); err != nil {
			return nil, nil, err
		}
		after, err := s.WaitForStep(ctx, waitTimeout, func(l training.StepRecord) bool { return l.Epoch > before.Epoch })
		if err != nil {
			return nil, nil, err
		}
		gaps = append(gaps, stall{time.UnixMilli(after.AtMS).Sub(began), time.Duration(after.LoadedMS) * time.Millisecond})
		if err := s.restartKilledAgent(ctx); err != nil {
			return nil, nil, err
		}
	}
	steps, err = training.ReadSteps(s.StepLog)
	return gaps, steps, err
}

// testbed is a cluster that runs one training job.
type testbed struct {
	*training.Run
	killedAgent *rig.Process
}

// waitReplicated waits until the checkpoint of step is stored on at least two nodes. The benchmark
// injects a failure every few seconds, which is shorter than the job's checkpoint interval.
func (ts *testbed) waitReplicated(ctx context.Context, step int) error {
	c, err := ts.Cluster.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		list, err := pb.NewClusterServiceClient(c).ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: "training"})
		if err != nil {
			return wait.Permanent(err)
		}
		if !slices.ContainsFunc(list.Checkpoints, func(v *pb.CheckpointView) bool { return v.Step == int64(step) && len(v.NodeNames) > 1 }) {
			return fmt.Errorf("the checkpoint at step %d has fewer than 2 copies", step)
		}
		return nil
	})
}

func (ts *testbed) killHost(ctx context.Context) error {
	_, agent, err := ts.LastRank(ctx)
	if err == nil {
		ts.killedAgent = agent
		agent.KillHost()
	}
	return err
}

func (ts *testbed) killRank(ctx context.Context) error {
	t, agent, err := ts.LastRank(ctx)
	if err != nil {
		return err
	}
	return agent.KillTask(t.Id)
}

// restartKilledAgent restarts the agent that killHost killed, if any, and waits until the cluster
// is ready.
func (ts *testbed) restartKilledAgent(ctx context.Context) error {
	if ts.killedAgent == nil {
		return nil
	}
	agent := ts.killedAgent
	ts.killedAgent = nil
	if err := agent.Start(); err != nil {
		return err
	}
	return ts.Cluster.WaitReady(ctx)
}
