package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

const clockTick = 10 * time.Millisecond // the unit of rig.Process.CPUTicks

// llmosMethod pushes to and pulls from a new cluster of the binaries in bin.
func llmosMethod(name, bin string, agentArgs ...string) *method {
	return &method{name: name, run: func(ctx context.Context, snapshot, dir string) (push, pull sample, err error) {
		cluster, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: dir, Servers: 1, Agents: 1, Devices: "none",
			AgentArgs: func(int) []string { return agentArgs }})
		if err != nil {
			return push, pull, err
		}
		defer cluster.Close()
		push, err = measureCommand(ctx, cluster, "data", "push", snapshot, modelName)
		if err != nil {
			return push, pull, err
		}
		pull, err = measureCommand(ctx, cluster, "data", "pull", modelName, dir)
		return push, pull, err
	}}
}

// measureCommand runs the CLI. The sample covers the CLI, the server and the agent.
func measureCommand(ctx context.Context, cluster *rig.Cluster, args ...string) (sample, error) {
	server := cluster.Servers[0]
	agent := cluster.Agents[0]
	before := server.CPUTicks() + agent.CPUTicks()
	cmd := cluster.Command(ctx, args...)
	took, err := timed(cmd)
	if err != nil {
		return sample{}, err
	}
	ticks := server.CPUTicks() + agent.CPUTicks() - before
	cli := cmd.ProcessState
	cliMiB := int(cli.SysUsage().(*syscall.Rusage).Maxrss >> 10)
	return sample{
		took:    took,
		cpu:     cli.UserTime() + cli.SystemTime() + time.Duration(ticks)*clockTick,
		peakMiB: max(cliMiB, peakMemoryMiB(server.Pid()), peakMemoryMiB(agent.Pid())),
	}, nil
}

// peakMemoryMiB returns the peak resident memory of a process, or 0 if the value is unavailable.
func peakMemoryMiB(pid int) (mib int) {
	f, err := os.Open(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	defer f.Close()
	text, _ := io.ReadAll(f)
	if _, after, found := strings.Cut(string(text), "VmHWM:"); found {
		_, _ = fmt.Sscan(after, &mib)
	}
	return mib >> 10
}
