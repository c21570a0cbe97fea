//go:build linux

package slurmcluster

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

// agentExitDelay is the time that agents get to exit after their drain's deadline.
const agentExitDelay = 10 * time.Second

var (
	errAgentStopped = errors.New("an agent received a stop signal")
	errAgentFailed  = errors.New("an agent failed")
)

// agentGroup is srun with the agents of all nodes, or a single local agent.
type agentGroup struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	exited chan struct{}
	err    error // valid after exited is closed
}

// startAgentGroup starts cmd. It calls onExit when an agent or the command exits.
func startAgentGroup(cmd *exec.Cmd, onExit func(cause error)) (*agentGroup, error) {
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
	g := &agentGroup{cmd: cmd, input: input, exited: make(chan struct{})}
	go func() {
		defer close(g.exited)
		for lines := bufio.NewScanner(output); lines.Scan(); { // a site's task prolog can print other lines
			switch lines.Text() {
			case nodeStopped:
				onExit(errAgentStopped)
			case nodeFailed:
				onExit(errAgentFailed)
			}
		}
		g.err = cmd.Wait()
		onExit(fmt.Errorf("%w: %s ended with %s", errAgentFailed, cmd.Args[0], cmd.ProcessState))
	}()
	return g, nil
}

// send passes m to the agents. A write fails only after an exit, which onExit reports.
func (g *agentGroup) send(m nodeMessage) { _ = json.NewEncoder(g.input).Encode(m) }

// stop drains the nodes within the given time, and waits for the command to exit. It reports whether
// every agent is known to have exited.
func (g *agentGroup) stop(within time.Duration) bool {
	g.send(nodeMessage{StopWithin: within})
	_ = g.input.Close()
	select {
	case <-g.exited:
		return g.err == nil
	case <-time.After(within + agentExitDelay):
		_ = g.cmd.Process.Kill()
		return false
	}
}
