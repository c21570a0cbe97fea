// Command agents measures what agents cost the servers: while they idle, while each runs ten tasks, and when the leader is lost.
// Three servers run as real processes. The agents are in two others, run nothing, and speak to the servers as real ones do: each
// has an address, a certificate and connections of its own. It measures a tenth of the agents first, to show how each cost grows, and
// judges nothing. `make bench-agents` runs it.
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
	"llmos/test/rig"
)

const (
	ticksPerS  = 100
	mib        = 1 << 20
	heapGrowth = 400  // percent: the agents' garbage is not to take the servers' cores
	jobTasks   = 1000 // of one job, at most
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
	if flag.Arg(0) == partVerb {
		debug.SetGCPercent(heapGrowth)
		work = actAsPart
	}
	if err := work(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-agents:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartBrief(ctx, o.bin, rig.Config{Servers: 3})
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
	var all []figures
	for _, agents := range []int{max(1, o.agents/10), o.agents} {
		f, err := m.measure(ctx, agents)
		if err != nil {
			return err
		}
		all = append(all, f)
	}
	show(all[0], all[1])
	line, err := json.Marshal(all)
	if err == nil {
		fmt.Println(string(line))
	}
	return err
}

// fill has every agent run as many tasks as it should, where so many run.
func (m *meter) fill(ctx context.Context, running int) error {
	cl, err := m.cluster.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	want := m.agents * m.o.tasks
	for missing := want - running; missing > 0; missing -= jobTasks {
		m.jobs++
		_, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: fmt.Sprint("agents-", m.jobs), Spec: &pb.JobSpec{GenerateName: "bench", Kind: pb.JobKind_JOB_KIND_BATCH,
			Roles: []*pb.RoleSpec{{Name: "task", Count: int32(min(missing, jobTasks)), Command: []string{"sleep", "100000"},
				Resources: &pb.Resources{CpuMilli: 128_000 / int64(m.o.tasks), MemoryBytes: 1 << 30}}}}})
		if err != nil {
			return err
		}
	}
	_, err = m.fleet.await(ctx, "tasks to run", question{}, func(t tally) bool { return t.Tasks >= want })
	return err
}
