// Command agents measures the load that agents put on the servers: when idle, with ten tasks each,
// and after the loss of the leader. Run it with `make bench-agents`.
//
// Three servers run as real processes. Two worker processes simulate the agents, which run no tasks
// but use the real protocol. Each agent has its own address, certificate and connections. The
// command first measures a tenth of the agents, to show how each cost scales. It has no pass or
// fail threshold.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/simagent"
	"llmos/test/harness/rig"
)

const (
	ticksPerS       = 100
	mib             = 1 << 20
	workerGCPercent = 400  // GOGC of the workers, so that their garbage collection leaves CPU to the servers
	maxTasksPerJob  = 1000 // maximum tasks per job
)

type options struct {
	bin     string
	agents  int
	tasks   int
	idle    time.Duration
	profile string
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.IntVar(&o.agents, "agents", 1000, "how many agents there are at last")
	flag.IntVar(&o.tasks, "tasks", 10, "tasks that each runs at last")
	flag.DurationVar(&o.idle, "idle", 20*time.Second, "how long the idle servers are watched")
	flag.StringVar(&o.profile, "profile", "", "folder for profiles of the leader; they are taken while it is watched, and cost a little")
	flag.Parse()
	work := func() error { return run(o) }
	if flag.Arg(0) == workerCommand {
		debug.SetGCPercent(workerGCPercent)
		work = runWorker
	}
	if err := work(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-agents:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 3})
	if err != nil {
		return err
	}
	defer end()
	agents, err := startFleet(ctx, cluster)
	if err != nil {
		return err
	}
	defer agents.close()
	m := &meter{o: o, cluster: cluster, fleet: agents}
	var all []results
	for _, agents := range []int{max(1, o.agents/10), o.agents} {
		f, err := m.measure(ctx, agents)
		if err != nil {
			return err
		}
		all = append(all, f)
	}
	printResults(all[0], all[1])
	line, err := json.Marshal(all)
	if err == nil {
		fmt.Println(string(line))
	}
	return err
}

// startTasks submits jobs until o.tasks tasks per agent are running. running is the current total.
func (m *meter) startTasks(ctx context.Context, running int) error {
	cl, err := m.cluster.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	want := m.agents * m.o.tasks
	for missing := want - running; missing > 0; missing -= maxTasksPerJob {
		m.jobs++
		_, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: fmt.Sprint("agents-", m.jobs), Spec: &pb.JobSpec{GenerateName: "bench", Kind: pb.JobKind_JOB_KIND_BATCH,
			Roles: []*pb.RoleSpec{{Name: "task", Count: int32(min(missing, maxTasksPerJob)), Command: []string{"sleep", "100000"},
				Resources: &pb.Resources{CpuMilli: simagent.CPUMilli / int64(m.o.tasks), MemoryBytes: 1 << 30}}}}})
		if err != nil {
			return err
		}
	}
	_, err = m.fleet.await(ctx, "tasks to run", workerRequest{}, func(t simagent.Status) bool { return t.Running >= want })
	return err
}
