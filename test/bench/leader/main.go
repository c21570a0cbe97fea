// Command leader measures how long writes stall when the leader is killed or stopped gracefully. It
// also counts spurious elections on a machine with four busy threads per CPU. Three servers run as
// real processes with the default timeouts.
//
// The command only reports results and has no pass criteria. Run it with `make bench-leader`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"llmos/proto/client"
	"llmos/test/bench/stats"
	"llmos/test/bench/trivial"
	"llmos/test/harness/rig"
)

const (
	busyThreadsPerCPU = 4 // busy threads per CPU
	submitConns       = 32
	pollInterval      = time.Second
	stopTimeout       = 30 * time.Second
	readyTimeout      = time.Minute
)

type options struct {
	bin     string
	kills   int
	stops   int
	minutes float64
	jobs    int
}

// results is the JSON output of the benchmark. The field tags include the units.
type results struct {
	KillP50   float64 `json:"kill_p50_ms"`
	KillMax   float64 `json:"kill_max_ms"`
	StopP50   float64 `json:"stop_p50_ms"`
	StopMax   float64 `json:"stop_max_ms"`
	ReplayP50 float64 `json:"kill_in_replay_p50_ms"`
	ReplayMax float64 `json:"kill_in_replay_max_ms"`
	Minutes   float64 `json:"crowded_minutes"`
	Elections uint64  `json:"crowded_elections"`
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.IntVar(&o.kills, "kills", 30, "how often the leader is killed")
	flag.IntVar(&o.stops, "stops", 10, "how often it is asked to stop")
	flag.Float64Var(&o.minutes, "minutes", 3, "how long the machine has too much to do")
	flag.IntVar(&o.jobs, "jobs", 20_000, "jobs in the log that a restarted server replays")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-leader:", err)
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
	cl, err := cluster.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	var f results
	if f.KillP50, f.KillMax, err = measureFailover(ctx, cluster, cl, o.kills, "killed: the next write is acknowledged after", killLeader); err != nil {
		return err
	}
	if f.StopP50, f.StopMax, err = measureFailover(ctx, cluster, cl, o.stops, "asked to stop: the longest write until it has ended", stopLeader); err != nil {
		return err
	}
	f.Minutes = o.minutes
	if f.Elections, err = countElectionsUnderLoad(ctx, cluster, time.Duration(o.minutes*float64(time.Minute))); err != nil {
		return err
	}
	fmt.Printf("  %-52s %d in %.3g minutes\n", fmt.Sprintf("elections beside %d busy threads a processor", busyThreadsPerCPU), f.Elections, f.Minutes)
	// With a long log, the leader is killed while the previous leader still replays that log.
	if _, err := trivial.SubmitMany(ctx, cluster, o.jobs, submitConns, "true"); err != nil {
		return err
	}
	f.ReplayP50, f.ReplayMax, err = measureFailover(ctx, cluster, cl, o.kills, "killed while another server replays its log", killLeader)
	if err != nil {
		return err
	}
	line, err := json.Marshal(f)
	if err == nil {
		fmt.Println(string(line))
	}
	return err
}

// measureFailover repeatedly terminates the leader with end and restarts the terminated server. It
// returns the median and maximum of the durations that end reports, in milliseconds.
func measureFailover(ctx context.Context, c *rig.Cluster, cl *client.Client, times int, what string, end func(context.Context, *rig.Process, *client.Client) (time.Duration, error)) (p50, most float64, err error) {
	var took []float64
	for range times {
		leader, err := c.Leader(ctx)
		if err != nil {
			return 0, 0, err
		}
		if _, err := trivial.Submit(ctx, cl, "true"); err != nil { // connects the client to the current leader
			return 0, 0, err
		}
		d, err := end(ctx, leader, cl)
		if err != nil {
			return 0, 0, err
		}
		took = append(took, float64(d.Microseconds())/1000)
		if err := leader.Start(); err != nil {
			return 0, 0, err
		}
		ready, cancel := context.WithTimeout(ctx, readyTimeout)
		err = c.WaitReady(ready)
		cancel()
		if err != nil {
			return 0, 0, err
		}
	}
	if len(took) == 0 {
		return 0, 0, nil
	}
	p50, most = stats.Median(took), slices.Max(took)
	fmt.Printf("  %-52s median %.0f ms, min %.0f, max %.0f, n=%d\n", what, p50, slices.Min(took), most, len(took))
	return p50, most, nil
}

func killLeader(ctx context.Context, leader *rig.Process, cl *client.Client) (time.Duration, error) {
	leader.Kill()
	began := time.Now()
	_, err := trivial.Submit(ctx, cl, "true")
	return time.Since(began), err
}

// stopLeader sends SIGTERM to the leader and writes continuously until the process exits. It
// returns the longest write latency.
func stopLeader(ctx context.Context, leader *rig.Process, cl *client.Client) (longest time.Duration, err error) {
	if err := leader.Signal(syscall.SIGTERM); err != nil {
		return 0, err
	}
	ended := make(chan bool, 1)
	go func() { _, ok := leader.WaitExit(stopTimeout); ended <- ok }()
	for {
		began := time.Now()
		if _, err := trivial.Submit(ctx, cl, "true"); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(began))
		select {
		case ok := <-ended:
			if !ok {
				return 0, fmt.Errorf("%s did not end within %s", leader.Name, stopTimeout)
			}
			return longest, nil
		default:
		}
	}
}

// countElectionsUnderLoad runs busyThreadsPerCPU threads per CPU for d and returns the number of
// new Raft terms.
func countElectionsUnderLoad(ctx context.Context, c *rig.Cluster, d time.Duration) (elections uint64, err error) {
	if d <= 0 {
		return 0, nil
	}
	before, err := c.Term(ctx)
	if err != nil {
		return 0, err
	}
	busy, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	threads := busyThreadsPerCPU * runtime.NumCPU()
	runtime.GOMAXPROCS(threads + 1)
	var working sync.WaitGroup
	for range threads {
		working.Go(func() {
			for busy.Err() == nil {
			}
		})
	}
	working.Wait()
	for ctx.Err() == nil {
		after, err := c.Term(ctx)
		if err == nil {
			return after - before, nil
		}
		time.Sleep(pollInterval)
	}
	return 0, ctx.Err()
}
