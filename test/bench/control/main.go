// Command control measures the control plane on the local machine. Three servers and three agents
// run as real processes on loopback with mutual TLS, and the tasks run a trivial program. The
// command prints a table with the range of each measurement, followed by a line of JSON. It has no
// pass or fail threshold. Run it with `make bench-control`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

type options struct {
	bin       string
	rounds    int
	jobs      int
	conns     int
	starts    int
	failovers int
	idle      time.Duration

	nomad       string // path of the Nomad binary; empty to skip Nomad
	nomadRounds int
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.IntVar(&o.rounds, "rounds", 5, "rounds of the throughput measurement")
	flag.IntVar(&o.jobs, "jobs", 500, "jobs a round")
	flag.IntVar(&o.conns, "conns", 8, "connections that submit")
	flag.IntVar(&o.starts, "starts", 100, "jobs of the start latency measurement, one at a time")
	flag.IntVar(&o.failovers, "failovers", 7, "how often the leader is killed")
	flag.DurationVar(&o.idle, "idle", 20*time.Second, "how long the idle cluster is watched")
	flag.StringVar(&o.nomad, "nomad", os.Getenv("NOMAD"), "program of Nomad, which runs the same jobs")
	flag.IntVar(&o.nomadRounds, "nomad-rounds", 1, "its rounds")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-control:", err)
		os.Exit(1)
	}
}

// results holds the measurements. The JSON names include the units.
type results struct {
	SubmitsPerS         float64 `json:"submits_per_s"`
	SubmitP50           float64 `json:"submit_p50_ms"`
	SubmitP99           float64 `json:"submit_p99_ms"`
	StartP50            float64 `json:"start_p50_ms"`
	StartP99            float64 `json:"start_p99_ms"`
	QuietP50            float64 `json:"quiet_start_p50_ms"`
	QuietP99            float64 `json:"quiet_start_p99_ms"`
	JobsPerS            float64 `json:"jobs_per_s"`
	FailoverP50         float64 `json:"failover_p50_ms"`
	FailoverMax         float64 `json:"failover_max_ms"`
	FailoverInReplayP50 float64 `json:"failover_in_replay_p50_ms"`
	ServerRSS           float64 `json:"server_rss_mib"`
	AgentRSS            float64 `json:"agent_rss_mib"`
	ServerIdleCPU       float64 `json:"server_idle_cpu_pct"`
	AgentIdleCPU        float64 `json:"agent_idle_cpu_pct"`
	BinaryMiB           float64 `json:"binary_mib"`
	AloneSubmitP50      float64 `json:"alone_submit_p50_ms"`
	AloneSubmitP99      float64 `json:"alone_submit_p99_ms"`
	TrueJobsPerS        float64 `json:"true_jobs_per_s"`
	BarePerS            float64 `json:"bare_per_s"`
	OfBare              float64 `json:"of_bare"`
	NomadJobsPerS       float64 `json:"nomad_jobs_per_s"`
	OverNomad           float64 `json:"over_nomad"`
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 3, Agents: 3, Devices: "8xH100-80GB"})
	if err != nil {
		return err
	}
	defer end()
	stamp, err := buildStamp(cluster.Dir)
	if err != nil {
		return err
	}
	m, err := newMeter(ctx, o, cluster, stamp, cluster.Dir)
	if err != nil {
		return err
	}
	defer m.client.Close()
	fmt.Printf("3 servers, 3 agents on loopback, mutual TLS, default timing; %d rounds of %d jobs over %d connections\n", o.rounds, o.jobs, o.conns)
	var f results
	for _, step := range []func(*results) error{m.measureIdle, m.measureStarts, m.measureThroughput, m.compareThroughput, m.measureFailover, m.measureBinarySize} {
		if err := step(&f); err != nil {
			return err
		}
	}
	line, err := json.Marshal(f)
	if err != nil {
		return err
	}
	fmt.Println(string(line))
	return nil
}

// stampSource is the C source of the trivial task. The task reads the clock first, and then appends
// the job ID and the time to a file.
const stampSource = `
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>
int main(int argc, char **argv) {
	struct timespec t;
	char line[256];
	clock_gettime(CLOCK_REALTIME, &t);
	const char *job = getenv("LLMOS_JOB_ID");
	int n = snprintf(line, sizeof line, "%s %lld\n", job ? job : "-", t.tv_sec * 1000000000LL + t.tv_nsec);
	int fd = open(argv[1], O_CREAT | O_APPEND | O_WRONLY, 0666);
	if (fd < 0 || write(fd, line, n) != n) return 1;
	return 0;
}
`

func buildStamp(dir string) (string, error) {
	source, program := filepath.Join(dir, "stamp.c"), filepath.Join(dir, "stamp")
	if err := os.WriteFile(source, []byte(stampSource), 0o644); err != nil {
		return "", err
	}
	if out, err := exec.Command("gcc", "-O2", "-static", "-o", program, source).CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the trivial task: %w: %s", err, out)
	}
	return program, nil
}

// printStat prints the median, minimum and maximum of values.
func printStat(name, unit string, values []float64) {
	fmt.Printf("  %-47s median %8.2f %-6s min %8.2f  max %8.2f  n=%d\n", name, stats.Median(values), unit, stats.Quantile(values, 0), stats.Quantile(values, 1), len(values))
}
