//go:build linux

package cli

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// This file starts and stops the processes of `llmos slurm node`.

// slurmAgentExitDelay is the time that agents get to exit after their drain's deadline.
const slurmAgentExitDelay = 10 * time.Second

var (
	errSlurmAgentStopped = errors.New("an agent received a stop signal")
	errSlurmAgentFailed  = errors.New("an agent failed")
)

// slurmAgents is srun with the agents of all nodes, or a single local agent.
type slurmAgents struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	exited chan struct{}
	err    error // valid after exited is closed
}

// startSlurmAgents starts cmd. It calls onExit when an agent or the command exits.
func startSlurmAgents(cmd *exec.Cmd, onExit func(cause error)) (*slurmAgents, error) {
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C under salloc must not make srun kill the step
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot start the agents: %w", err)
	}
	g := &slurmAgents{cmd: cmd, input: input, exited: make(chan struct{})}
	go func() {
		defer close(g.exited)
		for lines := bufio.NewScanner(output); lines.Scan(); { // a site's task prolog can print other lines
			switch lines.Text() {
			case slurmNodeStopped:
				onExit(errSlurmAgentStopped)
			case slurmNodeFailed:
				onExit(errSlurmAgentFailed)
			}
		}
		g.err = cmd.Wait()
		onExit(fmt.Errorf("%w: %s ended with %s", errSlurmAgentFailed, cmd.Args[0], cmd.ProcessState))
	}()
	return g, nil
}

// send passes m to the agents. A write fails only after an exit, which onExit reports.
func (g *slurmAgents) send(m slurmNodeMessage) { _ = json.NewEncoder(g.input).Encode(m) }

// stop drains the nodes within the given time, and waits for the command to exit. It reports whether
// every agent is known to have exited.
func (g *slurmAgents) stop(within time.Duration) bool {
	g.send(slurmNodeMessage{StopWithin: within})
	_ = g.input.Close()
	select {
	case <-g.exited:
		return g.err == nil
	case <-time.After(within + slurmAgentExitDelay):
		_ = g.cmd.Process.Kill()
		return false
	}
}
