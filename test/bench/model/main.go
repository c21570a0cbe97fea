// Command model measures how fast llmos pushes and pulls model weights in the Hugging Face cache
// layout. The baselines are an earlier release, and rsync over SSH followed by a sync.
//
// The command starts real processes on loopback, compares every pulled file with its original, and
// prints the medians of three runs. It fails if the CPU time or the memory has regressed. Run it with
// `make bench-model`.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
)

const (
	runs      = 3
	modelName = "big"

	baseStateVersion = 8   // the release that sends all chunks through a server
	maxCPURatio      = 0.5 // relative to that release
	maxMemoryMiB     = 200 // for each process
)

// sample is the cost of one push or pull. cpu and peakMiB are zero for rsync.
type sample struct {
	took, cpu time.Duration
	peakMiB   int
}

// method is one way to push and pull the model.
type method struct {
	name string
	// run pushes snapshot to a place in the empty directory dir, and pulls the files to dir/modelName.
	run     func(ctx context.Context, snapshot, dir string) (push, pull sample, err error)
	samples map[string][]sample // by operation
}

func main() {
	bin := flag.String("bin", "bin", "directory of the binaries")
	gib := flag.Float64("gib", 2, "GiB of weights")
	where := flag.String("in", os.TempDir(), "directory on the disk to measure")
	flag.Parse()
	if err := run(*bin, *where, int64(*gib*(1<<30))); err != nil {
		fmt.Fprintln(os.Stderr, "bench-model:", err)
		os.Exit(1)
	}
}

func run(bin, where string, size int64) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	bin, err := filepath.Abs(bin)
	if err != nil {
		return err
	}
	where, err = filepath.Abs(where)
	if err != nil {
		return err
	}
	baseBin, err := rig.ReleaseBinDir(ctx, releases.FirstWithStateVersion(baseStateVersion))
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(where, "bench-model-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	snapshot, err := writeSnapshot(filepath.Join(dir, "models--org--big"), size)
	if err != nil {
		return err
	}
	closedPort, err := rig.FreePort()
	if err != nil {
		return err
	}
	direct := llmosMethod("llmos", bin)
	// The server cannot dial the node either, so it uses the connection that the node has opened.
	relayed := llmosMethod("llmos, node behind a firewall", bin, "--advertise", fmt.Sprint("127.0.0.1:", closedPort))
	base := llmosMethod(fmt.Sprint("llmos with state version ", baseStateVersion), baseBin)
	rsync := &method{name: "`rsync` over SSH, then `sync`", run: runRsync}
	methods := []*method{direct, relayed, base, rsync}
	for range runs {
		for _, m := range methods {
			if err := m.measure(ctx, snapshot, filepath.Join(dir, "run")); err != nil {
				return fmt.Errorf("%s: %w", m.name, err)
			}
		}
	}
	printTable(methods)
	var misses []error
	for _, op := range operations {
		got := direct.summary(op)
		timeRatio := got.took.Seconds() / rsync.summary(op).took.Seconds()
		cpuRatio := got.cpu.Seconds() / base.summary(op).cpu.Seconds()
		fmt.Printf("%s: %.2f of the duration of rsync, %.2f of the CPU time of the earlier release\n", op, timeRatio, cpuRatio)
		if timeRatio >= 1 {
			fmt.Printf("missed target: %s is not faster than rsync\n", op)
		}
		if cpuRatio > maxCPURatio {
			misses = append(misses, fmt.Errorf("%s uses more than %.2f of the CPU time of the earlier release", op, maxCPURatio))
		}
		if max(got.peakMiB, relayed.summary(op).peakMiB) >= maxMemoryMiB {
			misses = append(misses, fmt.Errorf("%s needs %d MiB or more in one process", op, maxMemoryMiB))
		}
	}
	return errors.Join(misses...)
}

var operations = []string{"push", "pull"}

// measure runs the method once in the new directory dir, and verifies the pulled files.
func (m *method) measure(ctx context.Context, snapshot, dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	syscall.Sync() // the previous method's deletions must not slow this method
	push, pull, err := m.run(ctx, snapshot, dir)
	if err != nil {
		return err
	}
	if m.samples == nil {
		m.samples = map[string][]sample{}
	}
	m.samples["push"] = append(m.samples["push"], push)
	m.samples["pull"] = append(m.samples["pull"], pull)
	_, err = timed(exec.CommandContext(ctx, "diff", "-rq", snapshot, filepath.Join(dir, modelName)))
	return err
}

// summary returns the median times and the highest memory use of an operation.
func (m *method) summary(op string) sample {
	var took, cpu []time.Duration
	peak := 0
	for _, s := range m.samples[op] {
		took = append(took, s.took)
		cpu = append(cpu, s.cpu)
		peak = max(peak, s.peakMiB)
	}
	return sample{took: stats.Median(took), cpu: stats.Median(cpu), peakMiB: peak}
}

func printTable(methods []*method) {
	fmt.Println("| Operation | Method | Duration | CPU time | Peak memory |\n|---|---|--:|--:|--:|")
	for _, op := range operations {
		for _, m := range methods {
			s := m.summary(op)
			usage := "|"
			if s.cpu > 0 {
				usage = fmt.Sprintf("%.1f s | %d MiB", s.cpu.Seconds(), s.peakMiB)
			}
			fmt.Printf("| %s | %s | %.1f s | %s |\n", op, m.name, s.took.Seconds(), usage)
		}
	}
	fmt.Println()
}

func timed(cmd *exec.Cmd) (time.Duration, error) {
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%s: %w: %s", cmd, err, bytes.TrimSpace(out))
	}
	return time.Since(began), nil
}
