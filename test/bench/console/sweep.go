package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
)

const (
	sweepParallelism  = 16
	sweepTimeout      = 15 * time.Minute
	sweepPollInterval = time.Second
)

// sweepProgram reports three metrics for 1,000 steps. In every 100 runs, one run diverges and one fails.
const sweepProgram = `BEGIN {
	run = ENVIRON["LLMOS_ARRAY_INDEX"]
	for (step = 1; step <= 1000; step++) {
		loss = 0.3 + 2 * exp(-step * (run + 50) / 100000)
		if (run % 100 == 3 && step == 400) exit 1
		print "@llmos step=" step, "loss=" (run % 100 == 7 && step > 300 ? "nan" : loss), "accuracy=" 1 / (1 + loss), "grad_norm=" loss / 3
	}
}`

// measureSweep runs a sweep to its end on a real agent, and then measures how long the sweep's page
// takes to open.
func (e browserEnv) measureSweep(ctx context.Context, runs int) error {
	c, end, err := rig.StartTemp(ctx, e.bin, rig.Config{Servers: 1, Agents: 1})
	if err != nil {
		return err
	}
	defer end()
	cl, err := c.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	start := time.Now()
	submitted, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "r-sweep", Spec: sweepSpec(runs)})
	if err != nil {
		return err
	}
	if err := waitForJobEnd(ctx, cl, submitted.JobId); err != nil {
		return fmt.Errorf("wait for %s: %w", submitted.JobId, err)
	}
	fmt.Fprintf(os.Stderr, "%d runs finished after %v\n", runs, time.Since(start).Round(time.Second))
	output, err := e.runScript(ctx, c, "sweep_bench", "JOB="+submitted.JobId, fmt.Sprintf("PIDS=%d,%d", c.Servers[0].Pid(), c.Agents[0].Pid()))
	fmt.Print(output)
	return err
}

func sweepSpec(runs int) *pb.JobSpec {
	rates, seeds := &pb.SweepParameter{Name: "lr"}, &pb.SweepParameter{Name: "seed"}
	for i := range runs {
		rates.Values = append(rates.Values, fmt.Sprint(float64(i+50)/100_000))
		seeds.Values = append(seeds.Values, strconv.Itoa(i%5))
	}
	return &pb.JobSpec{
		Name:  "sweep",
		Array: &pb.ArraySpec{Count: int32(runs), Parallel: sweepParallelism, Parameters: []*pb.SweepParameter{rates, seeds}},
		Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"awk", sweepProgram}, Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 64 << 20}}},
	}
}

func waitForJobEnd(ctx context.Context, cl *client.Client, id string) error {
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	for {
		view, err := cl.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if err != nil || view.Job.FinishedMs > 0 {
			return err
		}
		if err := ctxtime.Sleep(ctx, sweepPollInterval); err != nil {
			return err
		}
	}
}
