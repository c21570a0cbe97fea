// Command environment measures how quickly tasks start, and how much disk space they use, if their
// environment is PyTorch with its CUDA libraries.
//
// The command fails if a result exceeds its limit. Run it as root with `make bench-environment`.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec/diskusage"
	"llmos/proto/util/humanize"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	rounds        = 5
	maxStartRatio = 0.03 // relative to the first job, which builds the environment
	maxDiskRatio  = 1.1
)

// program prints the time of its first instruction, imports PyTorch, and then waits to be stopped.
const program = "import time; print(time.time_ns()); import torch; print(0); time.sleep(600)"

type benchmark struct {
	cluster *rig.Cluster
	dir     string
	flags   []string
}

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	wheels := flag.String("wheels", "", "directory with the wheels of torch and its dependencies")
	uv := flag.String("uv", "", "path of uv")
	flag.Parse()
	if err := run(*bin, *wheels, *uv); err != nil {
		fmt.Fprintln(os.Stderr, "bench-environment:", err)
		os.Exit(1)
	}
}

func run(bin, wheels, uv string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	b := benchmark{cluster, filepath.Join(cluster.Dir, "project"),
		[]string{"run", "--follow", "--code", "upload", "-e", "PATH=${PATH}:" + filepath.Dir(uv), "-e", "UV_FIND_LINKS=" + wheels, "-e", "UV_OFFLINE=1"}}
	if err := errors.Join(os.Mkdir(b.dir, 0o755), os.WriteFile(filepath.Join(b.dir, "requirements.txt"), []byte("torch\n"), 0o644)); err != nil {
		return err
	}
	first, _, err := b.submit(ctx, 1, os.Stderr)
	if err != nil {
		return err
	}
	fmt.Printf("first job, with the build: started after %.0f s\n", first.Seconds())
	var starts [2]time.Duration
	var disk [2]int64
	for i, tasks := range []int{1, 4} {
		var samples []time.Duration
		for range rounds {
			start, used, err := b.submit(ctx, tasks, io.Discard)
			if err != nil {
				return err
			}
			samples, disk[i] = append(samples, start), max(disk[i], used)
		}
		starts[i] = stats.Median(samples)
		fmt.Printf("%s: all started after %.2f s (median; at most %.2f s), %s on disk\n", humanize.Plural(tasks, "task"), starts[i].Seconds(), slices.Max(samples).Seconds(), humanize.Bytes(disk[i]))
	}
	ratio := float64(disk[1]) / float64(disk[0])
	fmt.Printf("disk space of 4 tasks: %.4f times that of 1 task\n", ratio)
	startRatio := slices.Max(starts[:]).Seconds() / first.Seconds()
	fmt.Printf("start with a built environment: %.4f times that of the first job\n", startRatio)
	if startRatio > maxStartRatio {
		return fmt.Errorf("the start time exceeds %v times that of the first job", maxStartRatio)
	}
	if ratio > maxDiskRatio {
		return fmt.Errorf("the disk space of 4 tasks exceeds %v times that of 1 task", maxDiskRatio)
	}
	return nil
}

// submit runs a job. It returns the time until the first instruction of the last task, and the disk space
// of the unpacked environments and the tasks' directories while all tasks run.
func (b benchmark) submit(ctx context.Context, tasks int, log io.Writer) (start time.Duration, disk int64, err error) {
	cmd := b.cluster.Command(ctx, slices.Concat(b.flags, []string{"--name", "bench", "-n", strconv.Itoa(tasks), "--", "python", "-c", program})...)
	cmd.Dir, cmd.Stderr = b.dir, log
	out, err := cmd.StdoutPipe()
	begin := time.Now()
	if err = errors.Join(err, cmd.Start()); err != nil {
		return 0, 0, err
	}
	defer func() { _ = cmd.Wait() }() // the job is stopped, so the exit code is not 0
	lines := bufio.NewScanner(out)
	for range 2 * tasks {
		if !lines.Scan() {
			return 0, 0, errors.New("the job ended before it had imported PyTorch")
		}
		words := strings.Fields(lines.Text()) // the line may start with the rank
		if ns, _ := strconv.ParseInt(words[len(words)-1], 10, 64); ns > 0 {
			start = max(start, time.Unix(0, ns).Sub(begin))
		}
	}
	data := b.cluster.Agents[0].DataDir
	disk, _ = diskusage.AllocatedBytes([]string{filepath.Join(data, "tasks"), filepath.Join(data, "environments")}, nil) // an agent without overlays has no environments
	_, err = b.cluster.Run(ctx, "stop", "bench")
	return start, disk, err
}
