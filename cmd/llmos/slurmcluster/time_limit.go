//go:build linux

package slurmcluster

import (
	"context"
	"errors"
	"time"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon"
	"llmos/proto/util/ctxtime"
)

// This file decides when `llmos slurm cluster` stops, and how long the stop can take.

const (
	defaultStopBefore = 2 * time.Minute
	// timeCheckInterval is long because sites limit the load on the controller. An administrator
	// can change a running job's time limit.
	timeCheckInterval = 5 * time.Minute
	serverStopTime    = 5 * time.Second
)

var errTimeLimit = errors.New("the allocation's time limit is near")

// drainWindow returns the part of the total time in which the agents drain their nodes.
func drainWindow(total time.Duration) time.Duration {
	return max(total-serverStopTime, total/2, time.Second)
}

// readTimeLimits sets stopBefore and signalWindow, and returns the allocation's remaining time.
func (c *cluster) readTimeLimits(ctx context.Context) (time.Duration, error) {
	left, err := c.allocation.TimeLeft(ctx)
	if err != nil {
		return 0, err
	}
	if c.stopBefore == 0 {
		c.stopBefore = min(defaultStopBefore, left/4)
	} else if c.stopBefore >= left {
		return 0, cmdutil.InvalidInputf("--stop-before %s leaves no time to run jobs, because the allocation ends in %s", c.flags.stopBefore, left).
			Hint("lower --stop-before, or raise the --time of sbatch")
	}
	c.signalWindow = daemon.DefaultShutdownDeadline
	if killWait, err := KillWait(ctx); err == nil {
		c.signalWindow = drainWindow(killWait)
	} else {
		c.cli.Eprintf("warning: assuming that Slurm's KillWait is 30 seconds: %v\n", err)
	}
	return left, nil
}

// watchTimeLimit interrupts the cluster stopBefore ahead of the time limit.
func (c *cluster) watchTimeLimit(ctx context.Context, left time.Duration) {
	for left > c.stopBefore {
		checked := time.Now()
		if ctxtime.Sleep(ctx, min(left-c.stopBefore, timeCheckInterval)) != nil {
			return
		}
		// A slow controller must not use up the time for the stop.
		query, cancel := context.WithTimeout(ctx, max(left-c.stopBefore-time.Since(checked), time.Second))
		current, err := c.allocation.TimeLeft(query)
		cancel()
		if left -= time.Since(checked); err == nil {
			left = current
		}
	}
	c.interrupt(errTimeLimit)
}
