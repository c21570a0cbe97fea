// Command inputs measures how the time and memory use of the CLI grow with input size. Each kind of
// input is tested at 1, 10 and 100 times the typical size, and above the size limit.
//
// The command prints a table. It fails if CPU time grows faster than the input, or if an oversized
// input is accepted. Run it with `make bench-inputs`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

// maxGrowthFactor is the allowed margin over linear growth: ten times the input may take
// 10*maxGrowthFactor times as long. The margin covers slower reads of larger inputs and timing
// noise.
const maxGrowthFactor = 1.5

// startupTime is the approximate cost of starting a process. Shorter times are too noisy to show
// growth.
const startupTime = 300 * time.Millisecond

// runResult holds the resource use and outcome of one CLI run.
type runResult struct {
	wall       time.Duration
	cpu        time.Duration
	peakMemory int64 // bytes
	stderr     string
	err        error
}

func (r runResult) String() string {
	return fmt.Sprintf("%.2f s, %d MiB", r.wall.Seconds(), r.peakMemory>>20)
}

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	only := flag.String("only", "", "measure the inputs whose name has this in it")
	flag.Parse()
	if err := run(*bin, *only); err != nil {
		fmt.Fprintln(os.Stderr, "bench-inputs:", err)
		os.Exit(1)
	}
}

func run(bin, only string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	fmt.Println("| input | usual size | 1 × | 10 × | 100 × | beyond its limit |")
	fmt.Println("|---|---|---|---|---|---|")
	var wrong []string
	for _, in := range inputs {
		if !strings.Contains(in.name, only) {
			continue
		}
		row, faults, err := in.measure(ctx, cluster)
		if err != nil {
			return fmt.Errorf("%s: %w", in.name, err)
		}
		fmt.Println(row)
		wrong = append(wrong, faults...)
	}
	if len(wrong) > 0 {
		return fmt.Errorf("%s", strings.Join(wrong, "\n"))
	}
	return nil
}

// measure returns the table row for the input and a description of each failed check.
func (in input) measure(ctx context.Context, cluster *rig.Cluster) (row string, faults []string, err error) {
	row = fmt.Sprintf("| %s | %d |", in.name, in.typicalSize)
	var before runResult
	for _, times := range []int{1, 10, 100} {
		t, err := in.runCLI(ctx, cluster, in.typicalSize*times)
		if err != nil {
			return "", nil, err
		}
		if (t.err != nil) != in.invalid {
			return "", nil, fmt.Errorf("at %d times its size: %w: %s", times, t.err, t.stderr)
		}
		if in.invalid {
			printRejection(in.name, in.typicalSize*times, t)
		}
		if before.cpu > 0 && float64(t.cpu) > 10*maxGrowthFactor*float64(max(before.cpu, startupTime)) {
			faults = append(faults, fmt.Sprintf("%s: ten times as much takes %.0f times as long (%s, then %s)", in.name, float64(t.cpu)/float64(before.cpu), before, t))
		}
		row, before = row+" "+t.String()+" |", t
	}
	if in.oversize == 0 {
		return row + " |", faults, nil
	}
	t, err := in.runCLI(ctx, cluster, in.oversize)
	if err != nil {
		return "", nil, err
	}
	if t.err == nil {
		faults = append(faults, fmt.Sprintf("%s: %d are not refused", in.name, in.oversize))
	}
	printRejection(in.name, in.oversize, t)
	return row + " " + t.String() + " |", faults, nil
}

// printRejection prints the first line of the error with which the CLI rejected an input.
func printRejection(name string, n int, t runResult) {
	said, _, _ := strings.Cut(strings.TrimSpace(t.stderr), "\n")
	fmt.Fprintf(os.Stderr, "%s, %d: %.200s\n", name, n, said)
}

// runCLI generates an input of size n and runs the command that reads the input.
func (in input) runCLI(ctx context.Context, cluster *rig.Cluster, n int) (t runResult, err error) {
	dir, err := os.MkdirTemp("", "bench-inputs-")
	if err != nil {
		return t, err
	}
	defer os.RemoveAll(dir)
	args, err := in.generate(filepath.Join(dir, "input"), n)
	if err != nil {
		return t, err
	}
	cmd := cluster.Command(ctx, args...)
	var said strings.Builder
	cmd.Stderr = &said
	began := time.Now()
	t.err = cmd.Run()
	t.wall, t.stderr = time.Since(began), said.String()
	if cmd.ProcessState == nil {
		return t, t.err
	}
	t.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	if use, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
		t.peakMemory = use.Maxrss << 10
	}
	return t, nil
}
