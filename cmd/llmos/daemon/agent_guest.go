//go:build linux

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"llmos/agent"
	"llmos/agent/departure"
	"llmos/cmd/llmos/daemon/daemonutil"
)

// This file stops an agent whose tasks cannot outlive it, such as an agent in a container or in a
// Slurm allocation. Such an agent drains its node before it exits.

// DefaultShutdownDeadline fits into the 30 seconds that Kubernetes and Slurm wait by default between
// SIGTERM and SIGKILL.
const DefaultShutdownDeadline = 25 * time.Second

// drainReason is the reason of the departure that a stopping agent announces.
const drainReason = "the agent is stopping, and its tasks cannot outlive it"

// batchJobEnvVars identify a job of Slurm, PBS or LSF.
var batchJobEnvVars = []string{"SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID"}

// shutdownPolicy says what the agent does after a stop signal.
type shutdownPolicy struct {
	deadline time.Duration // how long to drain the node; 0 leaves the tasks running
	// onlyIfAllSignaled limits the drain to a signal for all processes of a container. A container
	// whose main process is a shell outlives the agent otherwise.
	onlyIfAllSignaled bool
}

// shutdownPolicy returns the policy for a value of --shutdown-deadline.
func (c *Commands) shutdownPolicy(flag string) (shutdownPolicy, error) {
	isGuest := daemonutil.IsMainProcessOfContainer() || slices.ContainsFunc(batchJobEnvVars, func(name string) bool { return c.Getenv(name) != "" })
	switch flag {
	case "off":
		return shutdownPolicy{}, nil
	case "":
		return shutdownPolicy{deadline: DefaultShutdownDeadline, onlyIfAllSignaled: !isGuest}, nil
	}
	deadline, err := ParseDeadline("--shutdown-deadline", flag)
	return shutdownPolicy{deadline: deadline}, err
}

// apply returns a runner that stops g according to the policy.
func (p shutdownPolicy) apply(g daemonutil.Runner, cfg agent.Config) daemonutil.Runner {
	d := drainingAgent{Runner: g, dataDir: cfg.DataDir, deadline: p.deadline, log: cfg.Log}
	if p.onlyIfAllSignaled {
		d.sentinel = daemonutil.StartSentinel()
	}
	if p.deadline == 0 || p.onlyIfAllSignaled && d.sentinel == nil {
		// An earlier start with another policy may have drained the node when it stopped.
		if departure.Reason(cfg.DataDir) == drainReason {
			_ = departure.Cancel(cfg.DataDir)
		}
		return g
	}
	return d
}

// drainingAgent is an agent that drains its node when its context is canceled, and then stops.
type drainingAgent struct {
	daemonutil.Runner
	dataDir  string
	deadline time.Duration
	sentinel *daemonutil.Sentinel // if set, the agent drains only if the sentinel was signaled too
	log      *slog.Logger
}

// Run runs the agent until ctx is canceled and the drain has ended.
func (d drainingAgent) Run(ctx context.Context) error {
	// The tasks of an earlier departure are gone, although the host has not rebooted. The call fails
	// before the first start.
	if d.sentinel == nil || departure.Reason(d.dataDir) == drainReason {
		_ = departure.Cancel(d.dataDir)
	}
	if d.sentinel != nil {
		defer d.sentinel.Close()
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() {
		defer stop()
		select {
		case <-d.Ready():
			if d.sentinel == nil || d.sentinel.WasSignaled() {
				d.drain(running)
			}
		default: // the agent has no connection to the servers
		}
	})()
	return d.Runner.Run(running)
}

func (d drainingAgent) drain(ctx context.Context) {
	now := time.Now()
	err := departure.Announce(d.dataDir, departure.Notice{Announced: now, Deadline: now.Add(d.deadline), Reason: drainReason})
	var progress departure.Progress
	if err == nil {
		progress, err = departure.Wait(ctx, d.dataDir)
	}
	if err == nil && !progress.IsComplete() {
		err = incompleteDepartureError(progress, "to allow more time, start the agent with a longer --shutdown-deadline")
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		d.log.Warn("stopping before the node is drained", "error", err)
	}
}
