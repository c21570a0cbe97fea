package selftest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"time"

	"llmos/agent/childproc"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/oomscore"
)

const (
	idleMemoryDivisor = 4        // an idle host tests up to 1/idleMemoryDivisor of the memory available to tasks
	busyMemoryBytes   = 64 << 20 // memory tested on a host that is running tasks
	childExitTimeout  = time.Second
	childOOMScore     = 1000 // oom_score_adj of a check process, so that the OOM killer picks the check first
)

// Checkers holds the functions that test each component. The functions are called concurrently and
// must return promptly when their context is done.
type Checkers struct {
	// RunCheck runs the CPU, memory or GPU check named by part. gpu is the device ID for a GPU
	// check, and bytes limits the memory check. If lowPriority is set, the check runs at the lowest
	// CPU priority.
	RunCheck func(ctx context.Context, part, gpu string, bytes int64, lowPriority bool) CheckResult
	// Simulated returns the result for a simulated device. ok is false for a real device.
	Simulated func(ctx context.Context, id string) (o CheckResult, ok bool)
	// CheckLink tests the network by downloading data from a neighboring node.
	CheckLink func(ctx context.Context) CheckResult
}

// runAll tests every component. The devices are tested in parallel, while the CPUs, memory and
// network link are tested one after another. taskByDevice maps each allocated device's ID to the ID
// of the task that uses the device.
func (c Checkers) runAll(ctx context.Context, node *pb.Node, taskByDevice map[string]string, idle bool) []componentResult {
	parts := []componentResult{{name: componentCPU, kind: kindCPU}, {name: componentMemory, kind: kindMemory}, {name: "link", kind: kindLink}}
	devices := make([]componentResult, len(node.GetDevices()))
	var all sync.WaitGroup
	for i, d := range node.GetDevices() {
		all.Go(func() {
			devices[i] = componentResult{name: "device " + d.Id, kind: kindDevice, peerGroup: d.Model + " " + d.MigProfile, CheckResult: c.checkDevice(ctx, d, taskByDevice[d.Id], idle)}
		})
	}
	memory := int64(busyMemoryBytes)
	if idle {
		memory = node.GetMemoryBytes() / idleMemoryDivisor
	}
	parts[0].CheckResult = c.RunCheck(ctx, componentCPU, "", 0, !idle)
	parts[1].CheckResult = c.RunCheck(ctx, componentMemory, "", memory, !idle)
	if parts[2].SkipReason = "running tasks may be using the network"; idle {
		parts[2].CheckResult = c.CheckLink(ctx)
	}
	all.Wait()
	return slices.Concat(parts, devices)
}

func (c Checkers) checkDevice(ctx context.Context, d *pb.Device, holder string, idle bool) CheckResult {
	if holder != "" {
		return CheckResult{SkipReason: "in use by task " + holder}
	}
	if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		return CheckResult{SkipReason: "the device accepts no new tasks: " + d.Reason}
	}
	if o, ok := c.Simulated(ctx, d.Id); ok {
		return o
	}
	if d.Vendor != "nvidia" {
		return CheckResult{SkipReason: "only NVIDIA devices can be tested"}
	}
	return c.RunCheck(ctx, componentGPU, d.Id, 0, !idle)
}

// SubprocessRunner returns a Checkers.RunCheck function that runs each check in a child process.
// program is the path of the llmos binary.
func SubprocessRunner(program string) func(ctx context.Context, part, gpu string, bytes int64, lowPriority bool) CheckResult {
	return func(ctx context.Context, part, gpu string, bytes int64, lowPriority bool) CheckResult {
		cmd := exec.Command(program, Subcommand, part, strconv.FormatInt(bytes, 10), strconv.FormatBool(lowPriority))
		cmd.Env = []string{"CUDA_VISIBLE_DEVICES=" + gpu, "CUDA_CACHE_DISABLE=1", "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH")}
		cmd.Dir = "/"
		return runCheckProcess(ctx, cmd)
	}
}

// runCheckProcess runs cmd and returns the CheckResult that the process prints. After the result or
// cancellation, the process is killed and awaited for at most childExitTimeout, because a process
// that is stuck in a driver never exits.
func runCheckProcess(ctx context.Context, cmd *exec.Cmd) (o CheckResult) {
	out, err := cmd.StdoutPipe()
	if err == nil {
		oomscore.StartKillable(childOOMScore, func() { err = childproc.Start(cmd) })
	}
	if err != nil {
		return CheckResult{SkipReason: fmt.Sprintf("cannot start the test process: %v", err)}
	}
	answer, gone := make(chan CheckResult, 1), make(chan struct{})
	go func() {
		defer close(gone)
		var result CheckResult
		if json.NewDecoder(out).Decode(&result) != nil {
			answer <- CheckResult{SkipReason: fmt.Sprintf("the test process exited without a result: %v", cmd.Wait())}
			return
		}
		answer <- result
		_ = cmd.Wait() // the result matters, not the exit status
	}()
	select {
	case o = <-answer:
	case <-ctx.Done():
		o = CheckResult{SkipReason: "the test timed out"}
	}
	_ = cmd.Process.Kill() // the process may already have exited
	select {
	case <-gone:
	case <-time.After(childExitTimeout):
	}
	return o
}
