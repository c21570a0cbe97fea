package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

const (
	hungAfter     = 10 * time.Second
	warmupSteps   = 16 // steps after which all ranks hold leases
	recoverySteps = 28 // steps to watch for a late false detection; longer than the sampling interval
	waitTimeout   = 3 * time.Minute
)

// testbed holds the cluster and the gangs that are currently running.
type testbed struct {
	*rig.Cluster
	net    *wires.Net
	client *client.Client
	rng    *rand.Rand
	disks  []string // mount points of the separate file systems
	gangs  []*gang
	count  int // number of gangs started so far
}

type gang struct {
	job, dir string
	tasks    []*pb.Task
}

// steps returns the number of steps that a rank has completed in an attempt.
func (g *gang) steps(epoch, rank int) int64 {
	info, err := os.Stat(filepath.Join(g.dir, fmt.Sprintf("e%d.r%d", epoch, rank)))
	if err != nil {
		return 0
	}
	return info.Size()
}

// signalGangs creates the named file in each gang's directory, where rank 0 checks for it.
func (ts *testbed) signalGangs(file string) error {
	for _, g := range ts.gangs {
		if err := os.WriteFile(filepath.Join(g.dir, file), nil, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// startGangs starts gangs of the given sizes, with each rank on a different host, and waits until
// they are making progress.
func (ts *testbed) startGangs(ctx context.Context, sizes ...int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	ts.gangs = nil
	for _, size := range sizes {
		ts.count++
		g := &gang{dir: filepath.Join(ts.Dir, fmt.Sprint("gang", ts.count))}
		if err := os.Mkdir(g.dir, 0o777); err != nil {
			return err
		}
		answer, err := ts.client.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: g.dir, Spec: &pb.JobSpec{Name: filepath.Base(g.dir), Kind: pb.JobKind_JOB_KIND_BATCH, Retries: 1,
			Lease: pb.LeaseMode_LEASE_MODE_ACT, HungAfterMs: hungAfter.Milliseconds(), Placement: &pb.PlacementSpec{Spread: "node"},
			Roles: []*pb.RoleSpec{{Name: "worker", Count: int32(size), Command: []string{self, "rank", g.dir}, Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 64 << 20}}}}})
		if err != nil {
			return err
		}
		g.job, ts.gangs = answer.JobId, append(ts.gangs, g)
	}
	for _, g := range ts.gangs {
		if err := waitUntil(ctx, g.job+" to take steps", func() bool { return g.steps(1, 0) >= warmupSteps }); err != nil {
			return err
		}
		view, err := ts.waitForJob(ctx, g, func(v *pb.JobView) bool { return v.GetAttempt().GetRunningMs() > 0 })
		if err != nil {
			return err
		}
		g.tasks = view.Tasks
	}
	return nil
}

// waitForJob waits until the gang's job satisfies wanted, and returns the job.
func (ts *testbed) waitForJob(ctx context.Context, g *gang, wanted func(*pb.JobView) bool) (view *pb.JobView, err error) {
	err = waitUntil(ctx, g.job, func() bool {
		view, err = ts.client.GetJob(ctx, &pb.GetJobRequest{JobId: g.job})
		return err == nil && wanted(view)
	})
	return view, err
}

// finishGangs tells the gangs to finish and waits for them. It returns a description of each gang
// that was restarted, failed or had a rank suspended.
func (ts *testbed) finishGangs(ctx context.Context) (problems []string, err error) {
	if err := ts.signalGangs(finishFile); err != nil {
		return nil, err
	}
	for _, g := range ts.gangs {
		view, err := ts.waitForJob(ctx, g, func(v *pb.JobView) bool { return client.Finished(v.Job.State) })
		if err != nil {
			return nil, err
		}
		if view.Job.Epoch != 1 || view.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
			why, _ := ts.Run(ctx, "why", "-v", g.job) // best effort
			problems = append(problems, why)
		} else if slices.ContainsFunc(g.tasks, ts.isSuspended) {
			problems = append(problems, g.job+" had a rank suspended")
		}
	}
	return problems, nil
}

// runRound exposes the given number of gangs to a disruption and returns the result of finishGangs.
func (ts *testbed) runRound(ctx context.Context, m disruption, duration time.Duration, gangs int) (problems []string, err error) {
	sizes := []int{5, 2, 3, 4, 2, 3, 4, 2} // covers one, two and three lease witnesses, and hosts that are not witnesses
	if err := ts.startGangs(ctx, sizes[:gangs]...); err != nil {
		return nil, err
	}
	if err := m.inject(ts, ctx, duration); err != nil {
		return nil, err
	}
	if err := ts.WaitReady(ctx); err != nil {
		return nil, err
	}
	var then []int64
	for _, g := range ts.gangs {
		then = append(then, g.steps(1, 0))
	}
	for i, g := range ts.gangs {
		if err := waitUntil(ctx, g.job+" to resume", func() bool { return g.steps(1, 0) >= then[i]+recoverySteps || g.steps(2, 0) > 0 }); err != nil {
			return nil, err
		}
	}
	return ts.finishGangs(ctx)
}

// agentOfTask returns the agent that runs t.
func (ts *testbed) agentOfTask(t *pb.Task) *rig.Process {
	return ts.Agents[slices.IndexFunc(ts.Agents, func(a *rig.Process) bool { return a.HasTask(t.Id) })]
}

// logContains reports whether the task's log contains text. It reads the files directly, so the
// agent need not be reachable.
func (ts *testbed) logContains(t *pb.Task, text string) bool {
	files, _ := filepath.Glob(filepath.Join(ts.Dir, "agent*", "tasks", t.Id, "log", "*.log"))
	return slices.ContainsFunc(files, func(file string) bool {
		b, _ := os.ReadFile(file)
		return strings.Contains(string(b), text)
	})
}

func (ts *testbed) isSuspended(t *pb.Task) bool { return ts.logContains(t, "this rank is suspended") }

func waitUntil(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		if !done() {
			return fmt.Errorf("waiting for %s", what)
		}
		return nil
	})
}
