package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/bench/simagent"
	"llmos/test/harness/rig"
)

const (
	maxArraySize = 10_000 // maximum elements per array job
	submitters   = 8
	idleDuration = 20 * time.Second // how long a page stays open to measure its idle cost
	ticksPerS    = 100              // CPU time ticks per second in /proc
)

// measureLargeCluster opens every console page of a cluster with many nodes and jobs. It then
// leaves one page open for the given duration.
func (e browserEnv) measureLargeCluster(ctx context.Context, nodes, jobs int, open time.Duration) error {
	c, end, err := rig.StartTemp(ctx, e.bin, rig.Config{Servers: 3})
	if err != nil {
		return err
	}
	defer end()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	cl, err := c.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	begun := time.Now()
	if _, err := simagent.Connect(ctx, c, nodes); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "%d nodes after %v\n", nodes, time.Since(begun).Round(time.Second))
	if err := submitJobs(ctx, cl, nodes, jobs); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "%d jobs after %v\n", jobs, time.Since(begun).Round(time.Second))
	if err := waitForIdle(ctx, c); err != nil {
		return err
	}
	var pids []string
	for _, s := range c.Servers {
		pids = append(pids, fmt.Sprint(s.Pid()))
	}
	said, err := e.runScript(ctx, c, "large-bench", fmt.Sprintf("REST=%d", idleDuration.Milliseconds()), fmt.Sprintf("OPEN=%d", open.Milliseconds()), "PIDS="+strings.Join(pids, ","))
	fmt.Print(said)
	return err
}

// submitJobs fills the cluster. A training job and an array job allocate up to half of the GPUs. A
// tenth of the jobs are submitted individually, and the rest are pending array elements.
func submitJobs(ctx context.Context, cl *client.Client, nodes, jobs int) error {
	spec := func(name string, count, gpus int32, copies int) *pb.JobSpec {
		s := &pb.JobSpec{Name: name, Roles: []*pb.RoleSpec{{Name: "worker", Count: count, Command: []string{"python", "train.py"},
			Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: gpus}}}}
		if copies > 0 {
			s.Array = &pb.ArraySpec{Count: int32(copies)}
		}
		return s
	}
	submit := func(s *pb.JobSpec) error {
		_, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "r-" + s.Name, Spec: s})
		return err
	}
	held := nodes * simagent.GPUs / 4
	if err := errors.Join(submit(spec("pretrain", int32(min(held, 1000)), 1, 0)), submit(spec("sweep", 1, 1, min(held, maxArraySize)))); err != nil {
		return err
	}
	// The remaining jobs request all GPUs and stay pending. Array parents also count as jobs.
	single := jobs / 10
	for i, left := 0, jobs-single-held-jobs/maxArraySize-2; left > 0; i, left = i+1, left-maxArraySize {
		if err := submit(spec(fmt.Sprintf("later%d", i), int32(nodes), simagent.GPUs, min(left, maxArraySize))); err != nil {
			return err
		}
	}
	numbers := make(chan int, single)
	for i := range single {
		numbers <- i
	}
	close(numbers)
	var wg sync.WaitGroup
	failed := make([]error, submitters)
	for i := range submitters {
		wg.Go(func() {
			for n := range numbers {
				if failed[i] = submit(spec(fmt.Sprintf("fine-tune-%05d", n), int32(nodes), simagent.GPUs, 0)); failed[i] != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(failed...)
}

// waitForIdle waits until the servers together use less than 10% of a core. It gives up without an
// error after one minute.
func waitForIdle(ctx context.Context, c *rig.Cluster) error {
	for range 20 {
		before := serverCPUTicks(c)
		if err := ctxtime.Sleep(ctx, 3*time.Second); err != nil {
			return err
		}
		took := float64(serverCPUTicks(c)-before) / ticksPerS / 3
		fmt.Fprintf(os.Stderr, "the servers take %.0f %% of a core\n", 100*took)
		if took < 0.1 {
			break
		}
	}
	return nil
}

func serverCPUTicks(c *rig.Cluster) (sum int64) {
	for _, s := range c.Servers {
		sum += s.CPUTicks()
	}
	return sum
}
