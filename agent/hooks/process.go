package hooks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/scriptoutput"
)

const (
	searchPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	// outputDelay is how long a background process can hold the output open after the hook has exited.
	outputDelay = time.Second
	// killTimeout is how long a killed hook has to exit. A process that is blocked in a driver or on a
	// network file system ignores SIGKILL.
	killTimeout = 10 * time.Second

	runningPrefix = "running-" // prefix of the files that identify running hooks
)

// errTerminated is the failure of a hook that another process ended with SIGTERM.
var errTerminated = errors.New("was terminated")

// hookEnvNames has the values of LLMOS_HOOK.
var hookEnvNames = map[pb.Hook]string{pb.Hook_HOOK_PROLOG: "prolog", pb.Hook_HOOK_EPILOG: "epilog",
	pb.Hook_HOOK_HEALTH_CHECK: "health-check", pb.Hook_HOOK_REBOOT: "reboot-program"}

// run runs a hook in its own process group, and returns nil if the hook exits with code 0. If ctx is
// canceled, run kills the hook and returns the context's error.
func (m *Manager) run(ctx context.Context, hook pb.Hook, program string, timeout time.Duration, env []string) error {
	overflow := make(chan struct{})
	out := &scriptoutput.Tail{OnOverflow: func() { close(overflow) }}
	cmd := exec.Command(program)
	cmd.Env = slices.Concat([]string{"PATH=" + searchPath, "LLMOS_HOOK=" + hookEnvNames[hook],
		"LLMOS_NODE_ID=" + m.NodeID, "LLMOS_NODE_NAME=" + m.NodeName, "SLURMD_NODENAME=" + m.NodeName}, env)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = "/", out, out, outputDelay
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err := m.runProcess(ctx, hook, cmd, timeout, overflow)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	tail := out.String()
	m.Log.Warn("hook failed", "hook", hookEnvNames[hook], "program", program, "error", err, "output", tail)
	err = fmt.Errorf("the %s %w", strings.ReplaceAll(hookEnvNames[hook], "-", " "), err)
	if line := scriptoutput.LastLine(tail); line != "" {
		return fmt.Errorf("%w: %s", err, line)
	}
	return err
}

// runProcess runs cmd. An error is a phrase that follows the name of the hook.
func (m *Manager) runProcess(ctx context.Context, hook pb.Hook, cmd *exec.Cmd, timeout time.Duration, overflow <-chan struct{}) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if pid, stuck := m.unkillable.Load(hook); stuck {
		return fmt.Errorf("cannot run, because process %d of an earlier run does not exit", pid)
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("could not start: %w", err)
	}
	pid := cmd.Process.Pid
	defer m.recordRunning(pid)()
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	var cause error
	select {
	case err := <-exited:
		return describeExit(err)
	case <-ctx.Done():
		cause = ctx.Err()
	case <-time.After(timeout):
		cause = fmt.Errorf("timed out after %s", timeout)
	case <-overflow:
		cause = fmt.Errorf("was killed after it printed more than %d MiB", scriptoutput.MaxBytes>>20)
	}
	_ = syscall.Kill(-pid, syscall.SIGKILL) // fails only if the group has exited
	select {
	case <-exited:
	case <-time.After(killTimeout):
		m.unkillable.Store(hook, pid)
		go func() {
			<-exited
			m.unkillable.CompareAndDelete(hook, pid)
		}()
	}
	return cause
}

func describeExit(err error) error {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok {
		if err == nil || errors.Is(err, exec.ErrWaitDelay) {
			return nil
		}
		return fmt.Errorf("failed: %w", err)
	}
	switch status, _ := exit.Sys().(syscall.WaitStatus); {
	case !status.Signaled():
		return fmt.Errorf("exited with code %d", exit.ExitCode())
	case status.Signal() == syscall.SIGTERM:
		return errTerminated
	default:
		return fmt.Errorf("was killed by signal %d", status.Signal())
	}
}

// recordRunning records a hook's process for killAbandoned, and returns a function that removes the
// record. The hook also runs if the record cannot be written.
func (m *Manager) recordRunning(pid int) (remove func()) {
	path := filepath.Join(m.dir, fmt.Sprint(runningPrefix, pid))
	if stat, err := procfs.ReadStat(pid); err == nil {
		_ = os.WriteFile(path, fmt.Appendln(nil, pid, stat.StartTicks, procfs.BootID()), 0o600)
	}
	return func() { _ = os.Remove(path) }
}

// killAbandoned kills a hook that a crashed agent left running, because nothing enforces the timeout
// of that hook. path is a file from recordRunning.
func killAbandoned(path string) {
	var pid int
	var startTicks uint64
	var bootID string
	record, _ := os.ReadFile(path) // an unreadable record does not parse
	if _, err := fmt.Sscan(string(record), &pid, &startTicks, &bootID); err == nil && pid > 1 && bootID == procfs.BootID() && procfs.IsAlive(pid, startTicks) {
		_ = syscall.Kill(-pid, syscall.SIGKILL)
	}
	_ = os.Remove(path)
}
