// Command scale measures the cost of pending jobs to the servers. For several queue lengths, it
// reports the submissions per second over many connections, the leader's CPU time per submission,
// the leader's memory, and the latency of listing jobs.
//
// Three servers run as real processes. No thresholds are enforced. Run the command with `make
// bench-scale`.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	fillBatchSize   = 256 // jobs per request when filling the queue
	ticksPerMs      = 0.1
	profileDuration = 5 * time.Second
)

type options struct {
	bin     string
	queues  string
	submits int
	conns   int
	profile string
	leader  string // ID of the leader
	nomad   string // path of the Nomad binary; empty skips the comparison
}

// queueResult holds the measurements for one queue length. The JSON names include the units.
type queueResult struct {
	Queue           int     `json:"queue"`
	FilledPS        float64 `json:"filled_per_s"` // jobs per second with batched requests
	SubmitsPS       float64 `json:"submits_per_s"`
	P50             float64 `json:"submit_p50_ms"`
	P99             float64 `json:"submit_p99_ms"`
	LeaderMs        float64 `json:"leader_ms_per_submit"` // CPU time
	FollowerMs      float64 `json:"follower_ms_per_submit"`
	LeaderMiB       float64 `json:"leader_mib"`
	SubmitsPerEntry float64 `json:"submits_per_entry"`
	ListMs          float64 `json:"list_ms"`          // time to list 1,000 jobs
	CallsPS         float64 `json:"bare_calls_per_s"` // baseline: read-only calls for one record, over the same connections
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.StringVar(&o.queues, "queues", "1000,20000,90000", "lengths of the queue")
	flag.IntVar(&o.submits, "submits", 5000, "jobs that are submitted one by one at each")
	flag.IntVar(&o.conns, "conns", 64, "connections that submit")
	flag.StringVar(&o.profile, "profile", "", "folder for profiles of the leader, taken during the submits and after them; empty: none")
	flag.StringVar(&o.nomad, "nomad", os.Getenv("NOMAD"), "program of Nomad, which takes as many jobs at the end")
	alone := flag.Int("state", 0, "jobs that wait, of which to measure only what they cost one server's state and the leader; 0: start servers")
	flag.Parse()
	work := func() error { return run(o) }
	if *alone > 0 {
		work = func() error { return measureState(*alone, o.profile) }
	}
	if err := work(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-scale:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 3, Agents: 1, Devices: "1xH100-80GB"})
	if err != nil {
		return err
	}
	defer end()
	if out, err := cluster.Run(ctx, "run", "--gpus", "1", "--", "sleep", "100000"); err != nil { // occupy the only GPU so that all other jobs stay pending
		return fmt.Errorf("%w: %s", err, out)
	}
	// Look up the leader only once, because a status request makes a server spend some time
	// checking its entire state.
	leader, err := cluster.Leader(ctx)
	if err != nil {
		return err
	}
	status, err := cluster.Status(ctx)
	if err != nil {
		return err
	}
	o.leader = status.LeaderId
	has := 0
	for word := range strings.SplitSeq(o.queues, ",") {
		n, err := strconv.Atoi(word)
		if err != nil {
			return err
		}
		f := queueResult{Queue: n}
		if err := fillQueue(ctx, cluster, n-has, &f); err != nil {
			return err
		}
		if err := measureSubmits(ctx, cluster, leader, o, &f); err != nil {
			return err
		}
		has = n + o.submits
		line, err := json.Marshal(f)
		if err != nil {
			return err
		}
		fmt.Println(string(line))
	}
	if o.nomad != "" {
		more, err := compareWithNomad(ctx, cluster, o)
		if has += more; err != nil {
			return err
		}
	}
	return measureLongQueue(ctx, cluster, leader, has)
}

func pendingJobSpec() *pb.JobSpec {
	return &pb.JobSpec{GenerateName: "wait", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1,
		Command: []string{"python", "train.py", "--lr", "3e-4"}, Resources: &pb.Resources{Gpus: 1}}}}
}

// fillQueue adds n pending jobs to the queue.
func fillQueue(ctx context.Context, cluster *rig.Cluster, n int, f *queueResult) error {
	c, err := cluster.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	began := time.Now()
	for left := n; left > 0; left -= fillBatchSize {
		req := &pb.SubmitJobsRequest{}
		for range min(left, fillBatchSize) {
			req.Jobs = append(req.Jobs, &pb.SubmitJobRequest{Spec: pendingJobSpec()})
		}
		if _, err := c.SubmitJobs(ctx, req); err != nil {
			return err
		}
	}
	f.FilledPS = float64(n) / time.Since(began).Seconds()
	return nil
}

// measureSubmits measures single-job submissions over many concurrent connections.
func measureSubmits(ctx context.Context, cluster *rig.Cluster, leader *rig.Process, o options, f *queueResult) error {
	clients, err := connect(ctx, cluster, o.conns)
	if err != nil {
		return err
	}
	defer clients.close()
	led, total := leader.CPUTicks(), serverTicks(cluster)
	watched := startProfile(ctx, cluster, o, f.Queue)
	began := time.Now()
	took, entries, err := clients.submit(ctx, o.submits)
	if err != nil {
		return err
	}
	if err := watched(); err != nil {
		return err
	}
	n := float64(len(took))
	f.SubmitsPerEntry = n / float64(entries)
	f.SubmitsPS = n / time.Since(began).Seconds()
	f.LeaderMs = float64(leader.CPUTicks()-led) / ticksPerMs / n
	f.FollowerMs = float64(serverTicks(cluster)-total)/ticksPerMs/n - f.LeaderMs
	f.LeaderMiB = float64(leader.MemoryRSS()) / (1 << 20)
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	f.P50, f.P99 = ms(stats.Median(took)), ms(stats.Quantile(took, 0.99))
	began = time.Now()
	_, err = clients[0].ListJobs(ctx, &pb.ListJobsRequest{Limit: 1000, Brief: true})
	if f.ListMs = ms(time.Since(began)); err != nil {
		return err
	}
	began = time.Now()
	took, _, err = clients.call(o.submits, func(c *client.Client) (uint64, error) {
		_, err := c.ListQueues(ctx, &pb.ListQueuesRequest{Stale: true})
		return 0, err
	})
	f.CallsPS = float64(len(took)) / time.Since(began).Seconds()
	return err
}

// startProfile starts a CPU profile of the leader. The returned function waits for the CPU profile
// and then takes a heap profile.
func startProfile(ctx context.Context, cluster *rig.Cluster, o options, queue int) (end func() error) {
	if o.profile == "" {
		return func() error { return nil }
	}
	take := func(kind string) error {
		out, err := cluster.Run(ctx, "debug", "profile", o.leader, "--kind", kind, "--for", profileDuration.String(), "--out",
			filepath.Join(o.profile, fmt.Sprintf("%s-%d.pprof", kind, queue)))
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	ended := make(chan error, 1)
	go func() { ended <- take("cpu") }()
	return func() error { return errors.Join(<-ended, take("heap")) }
}
