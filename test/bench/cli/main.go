// Command cli measures the costs that a shell user sees: the startup of the CLI, a loop of
// submissions, and the memory and sockets that an idle agent keeps after a burst of tasks. Run the
// command with `make bench-cli`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	startupRuns = 300
	loopRounds  = 3
	idlePeriod  = 30 * time.Second

	bareProgram = "package main\n\nimport \"fmt\"\n\nfunc main() { fmt.Println(\"hello\") }\n"
	// Each loop submits 200 jobs and ends when all of them have finished.
	llmosLoop = `set -e; jobs=$(for i in $(seq 200); do "$0" run -- true; done); "$0" wait $jobs`
	slurmLoop = `set -e; for i in $(seq 200); do sbatch --mem 10 -o /dev/null --wrap true; done; while [ -n "$(squeue -h)" ]; do sleep 0.1; done`
	// The tasks of a burst all run at the same time.
	burstLoop = `set -e; jobs=$(for i in $(seq 300); do "$0" run --cpu 10m --memory 16Mi -- sleep 20; done); "$0" wait $jobs`
)

func main() {
	bin := flag.String("bin", "bin", "directory of the binaries")
	slurm := flag.String("slurm", "", "also run the loop on Slurm, with this command prefix for its login node, such as env")
	flag.Parse()
	if err := run(*bin, strings.Fields(*slurm)); err != nil {
		fmt.Fprintln(os.Stderr, "bench-cli:", err)
		os.Exit(1)
	}
}

func run(bin string, slurm []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := measureStartup(ctx, filepath.Join(bin, "llmos")); err != nil {
		return err
	}
	c, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1, Devices: "none",
		AgentArgs: func(int) []string { return []string{"--cpu", "32"} }})
	if err != nil {
		return err
	}
	defer end()
	if err := measureLoops(ctx, c, slurm); err != nil {
		return err
	}
	return measureIdleAgent(ctx, c)
}

// measureStartup compares the CPU time of `llmos version` with that of a Go program that prints one
// line.
func measureStartup(ctx context.Context, llmos string) error {
	dir, err := os.MkdirTemp("", "llmos-bench-cli-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	source, bare := filepath.Join(dir, "main.go"), filepath.Join(dir, "bare")
	if err := os.WriteFile(source, []byte(bareProgram), 0o644); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "go", "build", "-ldflags", "-s -w", "-o", bare, source).CombinedOutput(); err != nil {
		return fmt.Errorf("build the bare program: %w: %s", err, out)
	}
	var cpu [2][]time.Duration
	for range startupRuns {
		for i, program := range []string{bare, llmos} {
			cmd := exec.CommandContext(ctx, program, "version")
			if err := cmd.Run(); err != nil {
				return err
			}
			cpu[i] = append(cpu[i], cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
		}
	}
	base, own := stats.Median(cpu[0]), stats.Median(cpu[1])
	fmt.Printf("CPU time of llmos version: %v, %.1f times a bare Go program (%v)\n", own, float64(own)/float64(base), base)
	return nil
}

// measureLoops runs the loops of llmos and Slurm in turn.
func measureLoops(ctx context.Context, c *rig.Cluster, slurm []string) error {
	var own, other []time.Duration
	for range loopRounds {
		took, err := timeCommand(shellCommand(ctx, c, llmosLoop))
		if own = append(own, took); err == nil && len(slurm) > 0 {
			took, err = timeCommand(exec.CommandContext(ctx, slurm[0], append(slurm[1:], "sh", "-c", slurmLoop)...))
			other = append(other, took)
		}
		if err != nil {
			return err
		}
	}
	fmt.Printf("200 submissions until all jobs have finished: %.1f s\n", stats.Median(own).Seconds())
	if len(other) > 0 {
		fmt.Printf("the same on Slurm: %.1f s, %.2f times as long\n", stats.Median(other).Seconds(), float64(stats.Median(other))/float64(stats.Median(own)))
	}
	return nil
}

// shellCommand returns a command that runs script with the cluster's llmos binary as $0.
func shellCommand(ctx context.Context, c *rig.Cluster, script string) *exec.Cmd {
	llmos := c.Command(ctx)
	cmd := exec.CommandContext(ctx, "sh", "-c", script, llmos.Path)
	cmd.Env, cmd.Dir = llmos.Env, c.SharedDir()
	return cmd
}

func timeCommand(cmd *exec.Cmd) (time.Duration, error) {
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return time.Since(began), nil
}

// measureIdleAgent runs a burst of concurrent tasks, and reports what an agent keeps afterwards.
func measureIdleAgent(ctx context.Context, c *rig.Cluster) error {
	if _, err := timeCommand(shellCommand(ctx, c, burstLoop)); err != nil {
		return err
	}
	printAgentUsage("right after a burst", c.Agents[0])
	select {
	case <-time.After(idlePeriod):
	case <-ctx.Done():
		return ctx.Err()
	}
	printAgentUsage(fmt.Sprint(idlePeriod, " after the burst"), c.Agents[0])
	return nil
}

func printAgentUsage(when string, agent *rig.Process) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", agent.Pid()))
	sockets := slices.DeleteFunc(links, func(link string) bool {
		target, _ := os.Readlink(link)
		return !strings.HasPrefix(target, "socket:")
	})
	var size, resident, shared int // in pages
	statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", agent.Pid()))
	_, _ = fmt.Sscan(string(statm), &size, &resident, &shared)
	fmt.Printf("agent %s: %d MiB resident, of which %d MiB private; %d sockets; %d child processes\n",
		when, resident*os.Getpagesize()>>20, (resident-shared)*os.Getpagesize()>>20, len(sockets), len(agent.Children()))
}
