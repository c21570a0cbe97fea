// Command demo demonstrates llmos in about a minute. Three servers and three agents run as separate
// processes without a shared directory, and train a language model. The job continues without interruption
// when the leader is killed, and resumes from a checkpoint when a node is lost with its disk. The command
// exits with code 0 only if every stage succeeds. Run it with `make demo`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

const (
	demoTimeout    = 10 * time.Minute
	killAtStep     = 0.1 // fraction of the steps after which the leader is killed
	reportInterval = 700 * time.Millisecond
	agentDevices   = "2xH100-80GB"
	serversCount   = 3
	agentsCount    = 3
)

func main() {
	bin := flag.String("bin", "bin", "directory that contains the built binaries")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	err := run(ctx, *bin)
	cancel()
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "\ndemo: FAILED:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, bin string) error {
	began := time.Now()
	bin, err := filepath.Abs(bin)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "llmos-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	printTitle("Starting three servers and three agents as local processes; the agents share no files")
	config := rig.Config{Bin: bin, Dir: dir, Servers: serversCount, Agents: agentsCount, Devices: agentDevices, NoSharedDir: true}
	cluster, err := rig.Start(ctx, config)
	if err != nil {
		return err
	}
	defer cluster.Close()
	cl, err := cluster.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := runAndPrint(ctx, cluster, "status"); err != nil {
		return err
	}
	if err := runAndPrint(ctx, cluster, "nodes"); err != nil {
		return err
	}

	printTitle("Training a character-level language model with four ranks on this repository's documentation")
	s := &demoRun{cluster: cluster, client: cl}
	jobFile, err := writeProject(filepath.Join(dir, "project"), bin)
	if err != nil {
		return err
	}
	if err := s.train(ctx, jobFile); err != nil {
		return err
	}
	printTitle("The job succeeded, and all of its resources are free again")
	if err := s.showFinalState(ctx); err != nil {
		return err
	}
	cluster.Close()
	if left := cluster.TaskProcesses(); len(left) > 0 {
		return fmt.Errorf("task processes are still running after the cluster stopped: %v", left)
	}
	fmt.Printf("\nThe demo finished in %.0f s and stopped all of its processes. To start your own local cluster, run: bin/llmos dev\n", time.Since(began).Seconds())
	return nil
}

func printTitle(text string) { fmt.Printf("\n\x1b[1m%s\x1b[0m\n", text) }

// runAndPrint runs an llmos CLI command and prints the command line and its output.
func runAndPrint(ctx context.Context, c *rig.Cluster, args ...string) error {
	out, err := c.Run(ctx, args...)
	if err != nil {
		return err
	}
	fmt.Printf("\n$ llmos %s\n%s", strings.Join(args, " "), out)
	return nil
}

// demoRun tracks the demo's training job.
type demoRun struct {
	cluster    *rig.Cluster
	client     *client.Client
	job        string
	losses     []float64
	killed     string // address of the killed server
	lostNode   string
	lostAtStep int64 // step of the newest checkpoint with two copies when the node was lost; 0 before the loss
	lastLog    time.Time
	final      *pb.JobView
}

func (r *demoRun) train(ctx context.Context, jobFile string) error {
	out, err := r.cluster.Run(ctx, "run", jobFile)
	if err != nil {
		return err
	}
	fmt.Printf("\n$ cat charlm.yaml\n%s\n$ llmos run charlm.yaml\n%s\n", jobSpec, out)
	jobs, err := r.client.ListJobs(ctx, &pb.ListJobsRequest{All: true})
	if err != nil {
		return err
	}
	if len(jobs.Jobs) != 1 {
		return fmt.Errorf("ListJobs() returned %d jobs, want only the submitted job", len(jobs.Jobs))
	}
	r.job = jobs.Jobs[0].Job.Id
	if err := r.client.WatchJob(ctx, r.job, func(v *pb.JobView) error { return r.onUpdate(ctx, v) }); err != nil {
		return fmt.Errorf("cannot watch the job: %w", err)
	}
	return r.verify(ctx)
}

// onUpdate prints progress for each job update. It kills the leader at killAtStep, and then a node.
func (r *demoRun) onUpdate(ctx context.Context, v *pb.JobView) error {
	r.final = v
	var rank0 *pb.Progress
	for _, p := range v.Progress {
		if p.Rank == 0 {
			rank0 = p
		}
	}
	if rank0 == nil || rank0.Step == 0 {
		return nil
	}
	r.losses = append(r.losses, rank0.Values["loss"])
	if time.Since(r.lastLog) >= reportInterval || rank0.Step == rank0.Steps {
		r.lastLog = time.Now()
		fmt.Printf("  step %4d/%d  loss %.3f  %6.0f tokens/s  attempt %d  %s\n", rank0.Step, rank0.Steps,
			rank0.Values["loss"], rank0.Values["tokens_per_s"], v.Job.Epoch, sparkline(r.losses))
	}
	if r.killed == "" && float64(rank0.Step) >= killAtStep*float64(rank0.Steps) {
		return r.killLeader(ctx)
	}
	if r.killed != "" && r.lostAtStep == 0 && float64(rank0.Step) >= loseNodeAtStep*float64(rank0.Steps) {
		return r.loseNode(ctx, v)
	}
	return nil
}

func (r *demoRun) killLeader(ctx context.Context) error {
	leader, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	r.killed = leader.Addr
	leader.Kill()
	began := time.Now()
	fmt.Printf("\n\x1b[31m  Killing the leader, %s at %s, with kill -9\x1b[0m\n", leader.Name, leader.Addr)
	for {
		callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
		now, err := r.cluster.Leader(callCtx)
		cancel()
		if err == nil && now.Addr != r.killed {
			fmt.Printf("\x1b[32m  %s at %s became the new leader after %d ms; training was not interrupted\x1b[0m\n\n", now.Name, now.Addr, time.Since(began).Milliseconds())
			return nil
		}
		if ctx.Err() != nil {
			return errors.New("no new leader was elected")
		}
	}
}

// verify checks that only the lost node has restarted the job, that the job has resumed from a checkpoint, and
// that the training loss has decreased.
func (r *demoRun) verify(ctx context.Context) error {
	job := r.final.GetJob()
	switch {
	case job.GetState() != pb.JobState_JOB_STATE_SUCCEEDED:
		return fmt.Errorf("the job finished in state %v: %s", job.GetState(), job.GetReason())
	case r.lostAtStep == 0:
		return errors.New("the job finished before the demo could kill the leader and a node")
	case job.Epoch != 2:
		return fmt.Errorf("the job finished in attempt %d instead of attempt 2", job.Epoch)
	case len(r.losses) < 2 || r.losses[len(r.losses)-1] >= r.losses[0]:
		return fmt.Errorf("the training loss did not decrease: %v", r.losses)
	}
	return r.verifyResume(ctx)
}

func (r *demoRun) showFinalState(ctx context.Context) error {
	out, err := r.cluster.Run(ctx, "logs", "--rank", "0", "--tail", "14", r.job)
	if err != nil {
		return err
	}
	fmt.Printf("\n$ llmos logs --rank 0 --tail 14 %s\n%s", r.job, out)
	for _, args := range [][]string{{"checkpoints", r.job}, {"ps", "-a"}, {"nodes", "rm", r.lostNode}, {"nodes"}, {"status"}} {
		if err := runAndPrint(ctx, r.cluster, args...); err != nil {
			return err
		}
	}
	nodes, err := r.client.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return err
	}
	for _, n := range nodes.Nodes {
		held := n.Account.CpuAllocated + n.Account.MemoryAllocated
		for _, d := range n.Account.Devices {
			held += int64(d.ShareAllocated)
		}
		if held != 0 {
			return fmt.Errorf("node %s still has resources allocated to the finished job", n.Node.Name)
		}
	}
	return nil
}

const sparkWidth = 24

// sparkline renders values from left to right as a row of block characters.
func sparkline(values []float64) string {
	blocks := []rune("▁▂▃▄▅▆▇█")
	step := max(1, (len(values)+sparkWidth-1)/sparkWidth)
	lo, hi := values[0], values[0]
	for _, v := range values {
		lo, hi = min(lo, v), max(hi, v)
	}
	var b strings.Builder
	for i := 0; i < len(values); i += step {
		level := 0
		if hi > lo {
			level = int((values[i] - lo) / (hi - lo) * float64(len(blocks)-1))
		}
		b.WriteRune(blocks[level])
	}
	return b.String()
}
