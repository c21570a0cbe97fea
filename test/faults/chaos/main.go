// Command chaos injects faults into a cluster of real processes under load and verifies the
// cluster's guarantees. Run it with `make chaos`.
//
// The command starts three servers and three agents, each in its own network namespace if possible.
// It submits and stops many kinds of jobs: gangs, arrays, dependency chains, elastic jobs and
// training jobs, with several priorities and in queues with quotas. It also changes the scheduler
// policy and the queue tree, and drains nodes. Meanwhile it kills, pauses, restarts and partitions
// processes at random. A full run also pushes artifacts, cuts the power and flips bits on disk.
//
// Finally, the command heals all faults and checks three sources for violations: the responses that
// clients received, the state observed during the faults, and the journal that the tasks wrote.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

const (
	servers        = 3
	agents         = 3
	devices        = "4xH100-80GB"
	clients        = 6
	settleTimeout  = 90 * time.Second
	checkTimeout   = 60 * time.Second
	fullRunMinutes = 5 // a run at least this long must meet the full coverage minimums
	fullRunFaults  = 7 // minimum number of faults of each kind in a full run
)

type options struct {
	bin      string
	dir      string
	minutes  float64
	seed     uint64
	keep     bool
	isolated bool
}

// isFullRun reports whether the run includes training jobs, artifacts and storage faults. A short run
// ends before the timeouts for leases, hangs and parked processes would expire.
func (o options) isFullRun() bool { return o.minutes >= fullRunMinutes }

func main() {
	if len(os.Args) > 1 && os.Args[1] == "task" {
		os.Exit(taskMain(os.Args[2:]))
	}
	if len(os.Args) == 3 && os.Args[1] == "train" {
		os.Exit(trainMain(journal{os.Args[2]}))
	}
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.StringVar(&o.dir, "dir", "", "working folder; empty: a temporary one")
	flag.Float64Var(&o.minutes, "minutes", fullRunMinutes, "how long to break things, in minutes")
	flag.Uint64Var(&o.seed, "seed", 0, "seed of the faults and the load; 0: from the clock")
	flag.BoolVar(&o.keep, "keep", false, "keep the working folder")
	flag.BoolVar(&o.isolated, "isolated", false, "set by the program itself inside its network namespace")
	flag.Parse()
	if !o.isolated && canIsolate() {
		os.Exit(wires.Reexec())
	}
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "chaos: FAILED:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if o.seed == 0 {
		o.seed = uint64(time.Now().UnixNano())
	}
	dir, err := workDir(&o)
	if err != nil {
		return err
	}
	bin, err := filepath.Abs(o.bin)
	if err != nil {
		return err
	}
	o.bin = bin
	fmt.Printf("chaos: seed %d, %.1f minutes, namespaces %v, folder %s\n", o.seed, o.minutes, o.isolated, dir)
	net, err := newNetwork(o.isolated)
	if err != nil {
		return fmt.Errorf("prepare the network: %w", err)
	}
	defer net.close()
	if err := mountDisks(dir, o); err != nil {
		return err
	}
	cluster, err := rig.Start(ctx, rig.Config{Bin: o.bin, Dir: dir, Servers: servers, Agents: agents, Devices: devices,
		Timing: "fast", Host: net.hostFunc(dir), AgentArgs: hostArgs(o.isolated), ExtraServerArgs: []string{"--snapshot-threshold", "200"}})
	if err != nil {
		return fmt.Errorf("start the cluster: %w", err)
	}
	defer cluster.Close()
	report, err := injectAndCheck(ctx, o, cluster, net)
	if report != nil {
		line, jsonErr := json.Marshal(report)
		if jsonErr != nil {
			return jsonErr
		}
		fmt.Println(string(line))
	}
	if err == nil && !o.keep {
		cluster.Close()
		unmountDisks(dir)
		_ = os.RemoveAll(dir)
	}
	return err
}

func workDir(o *options) (string, error) {
	if o.dir != "" {
		abs, err := filepath.Abs(o.dir)
		if err != nil {
			return "", err
		}
		return abs, os.MkdirAll(abs, 0o755)
	}
	return os.MkdirTemp("", "llmos-chaos-")
}

// report summarizes a run. It is printed as the last line of output, in JSON.
type report struct {
	Seed          uint64         `json:"seed"`
	AckedOps      int            `json:"acked_ops"`
	UnknownOps    int            `json:"unknown_ops"`
	FailedOps     int            `json:"failed_ops"`
	LeaderChanges int            `json:"leader_changes"`
	Faults        map[string]int `json:"faults"`
	Jobs          int            `json:"jobs"`
	JobsRestarted int            `json:"jobs_restarted"`
	TasksStarted  int            `json:"tasks_started"`
	TasksReplaced int            `json:"tasks_replaced"`
	Acked         map[string]int `json:"acked"`       // acknowledged operations by kind
	Preemptions   int            `json:"preemptions"` // attempts stopped for another job or a drain
	Resizes       int            `json:"resizes"`
	Claims        int            `json:"claims"`     // claims observed; polling misses short claims
	Copies        int            `json:"copies"`     // array elements
	Dependents    int            `json:"dependents"` // job dependencies
	Looks         int            `json:"looks"`      // states observed during the faults
	Trainings     int            `json:"trainings"`  // training jobs that reached their last step
	Resumed       int            `json:"resumed"`    // ranks that resumed from a checkpoint
	Kept          int            `json:"kept"`       // ranks that restarted in the same process
	Spares        int            `json:"spares"`     // spares that replaced a rank
	Reads         int            `json:"reads"`      // reads in the linearizability check
	Replicated    int            `json:"replicated"` // training steps that were seen on two disks
	Artifacts     int            `json:"artifacts"`  // acknowledged pushes
	Settled       float64        `json:"settled_s"`
	Violations    []string       `json:"violations"`
}

func injectAndCheck(ctx context.Context, o options, cluster *rig.Cluster, net *network) (*report, error) {
	client, err := cluster.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	evidence, err := newJournal(cluster.SharedDir())
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	load := newWorkload(client, self, evidence.dir, o.seed)
	if err := load.prepare(ctx); err != nil {
		return nil, err
	}
	breaker := newInjector(cluster, net, load, rand.New(rand.NewPCG(o.seed, 1)), faultKinds(o))
	watch := watchLeader(ctx, cluster)
	observer := startObserver(ctx, client)

	long := time.Duration(o.minutes * float64(time.Minute))
	runCtx, cancel := context.WithTimeout(ctx, 3*long) // a round of faults can overrun on a slow machine
	load.start(runCtx, clients)
	for i, server := range cluster.Servers {
		reader, err := cluster.ClientOf(server)
		if err != nil {
			cancel()
			return nil, err
		}
		defer reader.Close()
		load.wg.Go(func() {
			load.runReader(runCtx, reader.ClusterServiceClient, rand.New(rand.NewPCG(o.seed, uint64(200+i))))
		})
	}
	artifacts := &artifactClient{cluster: cluster}
	if o.isFullRun() {
		load.wg.Go(func() { load.runTrainingClient(runCtx) })
		load.wg.Go(func() { artifacts.run(runCtx) })
	}
	breaker.run(runCtx, long, scaledMinimum(fullRunFaults, o.minutes))
	cancel()
	load.wait()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	fmt.Println("chaos: healing and waiting for the cluster to settle")
	breaker.healAll()
	began := time.Now()
	settleCtx, cancelSettle := context.WithTimeout(ctx, settleTimeout)
	defer cancelSettle()
	settled := waitForJobsToFinish(settleCtx, cluster, client, load.undrain)
	r := &report{Seed: o.seed, Acked: map[string]int{}, LeaderChanges: watch.stop(), Faults: breaker.counts, Settled: time.Since(began).Seconds()}
	load.addCounts(r)
	r.Violations = append(append([]string{}, breaker.violations...), observer.stop(r)...)
	judge := newChecker(cluster, client, evidence, load)
	judgeCtx, cancelJudge := context.WithTimeout(ctx, checkTimeout) // a separate timeout, so that the checks run even if settling timed out
	defer cancelJudge()
	r.Violations = append(r.Violations, judge.checkAll(judgeCtx, r, breaker.damaged)...)
	r.Violations = append(r.Violations, artifacts.check(judgeCtx, r)...)
	if settled != nil {
		r.Violations = append(r.Violations, "the jobs did not finish after all faults were healed: "+settled.Error())
	}
	r.Violations = append(r.Violations, checkCoverage(r, o)...)
	if len(r.Violations) > 0 {
		return r, fmt.Errorf("the chaos run found %d violations, want 0 (seed %d, logs in %s); first violation: %s", len(r.Violations), o.seed, cluster.Dir, r.Violations[0])
	}
	return r, nil
}

// scaledMinimum scales n, a coverage minimum for a full run, to a run of the given length.
func scaledMinimum(n int, minutes float64) int {
	return max(1, int(float64(n)*min(1, minutes/fullRunMinutes)))
}

// checkCoverage returns violations if the run exercised too little to be meaningful. The minimums
// are scaled down for a short run.
func checkCoverage(r *report, o options) []string {
	share := min(1, o.minutes/fullRunMinutes)
	least := func(n int) int { return scaledMinimum(n, o.minutes) }
	var out []string
	if r.AckedOps < least(500) {
		out = append(out, fmt.Sprintf("the run had %d acknowledged operations, want at least %d", r.AckedOps, least(500)))
	}
	if r.LeaderChanges < least(5) {
		out = append(out, fmt.Sprintf("the run had %d leader changes, want at least %d", r.LeaderChanges, least(5)))
	}
	for _, kind := range faultKinds(o) {
		if r.Faults[kind.name] < least(fullRunFaults) {
			out = append(out, fmt.Sprintf("the run injected %d faults of kind %s, want at least %d", r.Faults[kind.name], kind.name, least(fullRunFaults)))
		}
	}
	if want := int(9 * share); r.TasksReplaced < want { // zero for the shortest runs, because losing a node takes time
		out = append(out, fmt.Sprintf("only %d tasks of lost nodes were replaced, want at least %d", r.TasksReplaced, want))
	}
	seen := []struct {
		what string
		got  int
		full int
	}{
		{"preemptions", r.Preemptions, 100}, {"claims", r.Claims, 30}, {"copies of arrays", r.Copies, 100}, {"dependents", r.Dependents, 50},
		{"drains", r.Acked["drain"], 20}, {"changes of the policy", r.Acked["policy"], 20}, {"changes of the queues", r.Acked["queues"], 20},
		{"looks", r.Looks, 200}, {"reads", r.Reads, 500},
	}
	for _, s := range seen {
		if s.got < least(s.full) {
			out = append(out, fmt.Sprintf("the run had %d %s, want at least %d", s.got, s.what, least(s.full)))
		}
	}
	if share == 1 && min(r.Trainings, r.Resumed, r.Kept) == 0 {
		out = append(out, fmt.Sprintf("only %d training jobs finished, %d ranks resumed and %d ranks kept their process, want some of each", r.Trainings, r.Resumed, r.Kept))
	}
	if share == 1 && min(r.Artifacts, r.Replicated) == 0 {
		out = append(out, fmt.Sprintf("only %d artifacts were pushed and %d steps were replicated, want some of each", r.Artifacts, r.Replicated))
	}
	if r.TasksStarted == 0 {
		out = append(out, "the task journal records no started task, want at least one")
	}
	return out
}
