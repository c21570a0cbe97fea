package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"llmos/server/simulate"
	"llmos/test/bench/goodput/model"
	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

// leaderRounds is the number of failures over which measureLeaderCPU takes the median.
const leaderRounds = 5

// runSimulation prints the tables of the goodput model.
func runSimulation(ctx context.Context) error {
	_, parts, err := readMeasurements()
	if err != nil {
		return err
	}
	sizes := []model.Size{{Scenario: model.Llama(9_600), Target: 99.0}, {Scenario: model.Llama(16_384), Target: 98.8}}
	for i, size := range sizes {
		took, err := measureLeaderCPU(ctx, size.Hosts())
		if err != nil {
			return err
		}
		sizes[i].LeaderSeconds = took.Seconds()
		fmt.Printf("The real state machine and control loop end and place %d tasks of %d devices in %.2f s of processor time (median of %d).\n",
			size.Hosts(), model.HostDevices, took.Seconds(), leaderRounds)
	}
	fmt.Println()
	model.Print(os.Stdout, parts, sizes)
	return nil
}

// measureLeaderCPU returns the median CPU time that the leader uses from the failure of one task
// until the gang is running again.
func measureLeaderCPU(ctx context.Context, hosts int) (time.Duration, error) {
	gang, err := simulate.NewGangSimulation(ctx, hosts, model.HostDevices)
	if err != nil {
		return 0, err
	}
	var took []time.Duration
	for i := range leaderRounds {
		if err := gang.RunFor(ctx, 3*time.Hour); err != nil {
			return 0, err
		}
		before := cpuTime()
		if err := gang.InjectDeviceFailure(ctx, i*hosts/leaderRounds); err != nil {
			return 0, err
		}
		took = append(took, cpuTime()-before)
	}
	return stats.Median(took), nil
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail with these arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func readMeasurements() (path string, parts model.Measurements, err error) {
	root, err := rig.Root()
	if err != nil {
		return "", nil, err
	}
	path = filepath.Join(root, "test/bench/goodput/parts.txt")
	text, err := os.ReadFile(path)
	if err != nil {
		return "", nil, err
	}
	if parts, err = model.ParseMeasurements(string(text)); err != nil {
		return "", nil, fmt.Errorf("%s: %w", path, err)
	}
	return path, parts, nil
}

// recordMeasurements writes the measurements of a run to parts.txt, replacing earlier measurements
// of the same cases.
func recordMeasurements(st runResult) error {
	path, parts, err := readMeasurements()
	if err != nil {
		return err
	}
	add := func(what string, took time.Duration, times int) {
		if took > 0 {
			how := fmt.Sprintf("median of %d, %s, %d cores at load %s: %s", times, time.Now().UTC().Format(time.DateOnly), runtime.NumCPU(), st.loadAverage, st.setup.description)
			parts = parts.With(model.Measurement{Setup: st.setup.name, Failure: what, StateMiB: st.stateMiB, Seconds: took.Seconds(), Method: how})
		}
	}
	for _, kind := range failureKinds {
		c := st.costOf(kind.name)
		add(kind.name, c.downtime, c.count)
	}
	add(model.Copy, stats.Median(st.replicationTimes), len(st.replicationTimes))
	return os.WriteFile(path, []byte(parts.String()), 0o644)
}

// loadAverage returns the machine's five-minute load average.
func loadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg")
	if fields := strings.Fields(string(text)); len(fields) > 1 {
		return fields[1]
	}
	return "unknown"
}
