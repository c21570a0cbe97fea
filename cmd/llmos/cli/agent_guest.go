//go:build linux

package cli

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"llmos/agent/departure"
	"llmos/cmd/llmos/daemonutil"
)

// This file stops an agent whose tasks cannot outlive it, such as an agent in a container or in a
// Slurm allocation. Such an agent drains its node before it exits.

// defaultShutdownDeadline fits into the 30 seconds that Kubernetes and Slurm wait by default between
// SIGTERM and SIGKILL.
const defaultShutdownDeadline = 25 * time.Second

// shutdownDeadline returns how long the agent drains its node after a stop signal. It returns 0 if
// the tasks keep running without the agent.
func (a *app) shutdownDeadline(flag string) (time.Duration, error) {
	isGuest := daemonutil.IsMainProcessOfContainer() || a.getenv("SLURM_JOB_ID") != ""
	switch {
	case flag == "off", flag == "" && !isGuest:
		return 0, nil
	case flag == "":
		return defaultShutdownDeadline, nil
	}
	return parseDeadline("--shutdown-deadline", flag)
}

// drainingAgent is an agent that drains its node when its context is canceled, and then stops.
type drainingAgent struct {
	daemonutil.Runner
	dataDir  string
	deadline time.Duration
	log      *slog.Logger
}

// Run runs the agent until ctx is canceled and the drain has ended.
func (d drainingAgent) Run(ctx context.Context) error {
	// The tasks of an earlier departure are gone, although the host has not rebooted. The call fails
	// before the first start.
	_ = departure.Cancel(d.dataDir)
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() {
		defer stop()
		select {
		case <-d.Ready():
			d.drain(running)
		default: // the agent has no connection to the servers
		}
	})()
	return d.Runner.Run(running)
}

func (d drainingAgent) drain(ctx context.Context) {
	now := time.Now()
	err := departure.Announce(d.dataDir, departure.Notice{Announced: now, Deadline: now.Add(d.deadline), Reason: "the agent is stopping, and its tasks cannot outlive it"})
	var progress departure.Progress
	if err == nil {
		progress, err = departure.Wait(ctx, d.dataDir)
	}
	if err == nil && !progress.IsComplete() {
		err = incompleteDepartureError(progress)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		d.log.Warn("stopping before the node is drained", "error", err)
	}
}

// runAsInitIfNeeded returns the result of the agent's process if this process is process 1.
func runAsInitIfNeeded() (ran bool, err error) {
	if os.Getpid() != 1 {
		return false, nil
	}
	code, err := daemonutil.RunAsInit()
	if err == nil && code != 0 {
		err = exitStatus(code)
	}
	return true, err
}
