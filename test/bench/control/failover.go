package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/bench/trivial"
	"llmos/test/harness/wait"
)

// measureFailover measures the write outage after the leader is killed, in two situations.
//
// A restarted server is a voter before it has replayed its log. If the leader is killed during that
// replay, the restarted server must yield the election, and the replay competes for the CPUs.
// That is a second failure during the recovery from the first, so it is reported separately.
func (m *meter) measureFailover(f *results) error {
	single, err := m.killLeaders(m.waitForReplay)
	if err != nil {
		return err
	}
	printStat("leader kill -9 to next acknowledged write", "ms", single)
	f.FailoverP50 = stats.Median(single)
	f.FailoverMax = stats.Quantile(single, 1)

	double, err := m.killLeaders(func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	printStat("the same, while a server replays its log", "ms", double)
	f.FailoverInReplayP50 = stats.Median(double)
	return nil
}

// killLeaders repeatedly kills and restarts the leader, and returns the outages in milliseconds.
// afterRestart runs once the restarted server is a voter again.
func (m *meter) killLeaders(afterRestart func(context.Context) error) (outages []float64, err error) {
	ctx, cancel := context.WithTimeout(m.ctx, time.Duration(m.o.failovers)*time.Minute)
	defer cancel()
	for range m.o.failovers {
		leader, err := m.cluster.Leader(ctx)
		if err != nil {
			return nil, err
		}
		leader.Kill()
		began := time.Now()
		if _, err := trivial.Submit(ctx, m.client, m.stamp, filepath.Join(m.dir, "failover")); err != nil {
			return nil, fmt.Errorf("submit after the leader was killed: %w", err)
		}
		outages = append(outages, float64(time.Since(began).Microseconds())/1000)
		if err := leader.Start(); err != nil {
			return nil, err
		}
		if err := m.cluster.WaitReady(ctx); err != nil {
			return nil, err
		}
		if err := afterRestart(ctx); err != nil {
			return nil, err
		}
	}
	return outages, nil
}

// waitForReplay waits until all servers have applied the same log entries.
func (m *meter) waitForReplay(ctx context.Context) error {
	return wait.Poll(ctx, func() error {
		statuses, err := m.cluster.LocalStatuses(ctx)
		if err != nil {
			return err
		}
		for _, s := range statuses {
			if s.AppliedIndex != statuses[0].AppliedIndex {
				return fmt.Errorf("the servers have applied the log up to index %d and %d, want the same index", s.AppliedIndex, statuses[0].AppliedIndex)
			}
		}
		return nil
	})
}
