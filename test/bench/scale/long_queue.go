package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	idleDuration   = 10 * time.Second
	restartTimeout = 3 * time.Minute
)

// longQueueResult holds the cost of the longest queue to the servers.
type longQueueResult struct {
	Queue      int       `json:"queue"`
	IdleCores  float64   `json:"idle_cores"` // total for the three servers
	PsMs       float64   `json:"ps_ms"`      // run time of `llmos ps`, median of five runs
	PeakMiB    []float64 `json:"peak_mib"`   // peak resident memory of each server, leader first
	RestartS   float64   `json:"restart_s"`  // time from killing a follower until the follower has caught up
	RestartCPU float64   `json:"restart_cpu_s"`
	RestartMiB float64   `json:"restart_peak_mib"`
}

// measureLongQueue measures a longQueueResult and prints it as JSON.
func measureLongQueue(ctx context.Context, cluster *rig.Cluster, leader *rig.Process, queue int) error {
	f := longQueueResult{Queue: queue}
	followers := slices.DeleteFunc(slices.Clone(cluster.Servers), func(p *rig.Process) bool { return p == leader })
	ticks := serverTicks(cluster)
	if err := ctxtime.Sleep(ctx, idleDuration); err != nil {
		return err
	}
	f.IdleCores = float64(serverTicks(cluster)-ticks) / ticksPerMs / float64(idleDuration.Milliseconds())
	var took []time.Duration
	for range 5 {
		began := time.Now()
		if out, err := cluster.Run(ctx, "ps"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		took = append(took, time.Since(began))
	}
	f.PsMs = float64(stats.Median(took).Microseconds()) / 1000
	if err := measureRestart(ctx, cluster, followers[0], &f); err != nil {
		return err
	}
	f.PeakMiB = append([]float64{peakMiB(leader), peakMiB(followers[1])}, f.PeakMiB...)
	line, err := json.Marshal(f)
	fmt.Println(string(line))
	return err
}

// measureRestart kills and restarts server, and waits until the server has applied the whole log.
// Requesting the cluster status makes the leader check invariants, so the measured peak memory
// includes that check.
func measureRestart(ctx context.Context, cluster *rig.Cluster, server *rig.Process, f *longQueueResult) error {
	f.PeakMiB = append(f.PeakMiB, peakMiB(server))
	began := time.Now()
	server.Kill()
	if err := fillQueue(ctx, cluster, 1, &queueResult{}); err != nil { // advance the log past the index that the leader last recorded for this follower
		return err
	}
	status, err := cluster.Status(ctx)
	if err != nil {
		return err
	}
	index := status.AppliedIndex
	if err := server.Start(); err != nil {
		return err
	}
	for ; time.Since(began) < restartTimeout && ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		status, err := cluster.Status(ctx)
		if err == nil && slices.ContainsFunc(status.Servers, func(s *pb.ServerStatus) bool { return s.Addr == server.Addr && s.Reachable && s.AppliedIndex >= index }) {
			f.RestartS, f.RestartCPU, f.RestartMiB = time.Since(began).Seconds(), float64(server.CPUTicks())/ticksPerMs/1000, peakMiB(server)
			return nil
		}
	}
	return fmt.Errorf("a server has not come back within %s: %s", restartTimeout, server.LogTail())
}

func serverTicks(cluster *rig.Cluster) (ticks int64) {
	for _, s := range cluster.Servers {
		ticks += s.CPUTicks()
	}
	return ticks
}

// peakMiB returns the peak resident memory of p, or 0 if the process has exited.
func peakMiB(p *rig.Process) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kiB float64
	_, _ = fmt.Sscan(rest, &kiB)
	return kiB / 1024
}
