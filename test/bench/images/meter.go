package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig/wires"
)

const (
	tick = 10 * time.Millisecond

	// The testbed is idle if it stays below both limits for idleTime.
	idleTime     = time.Second
	maxIdleBytes = 100_000
	maxIdleCPU   = 200 * time.Millisecond
)

// sample has the counters at one time, or their change during a measurement.
type sample struct {
	wall       time.Duration
	cpu        time.Duration // of all processes in the PID namespace, except the registry and this program
	machineCPU time.Duration
	received   []int64 // bytes, for each node
}

// measure waits until the testbed is idle, and then runs action count times. It prints and returns the mean of the runs.
func (t *testbed) measure(ctx context.Context, label string, count int, action func() error) (sample, error) {
	if err := t.waitIdle(ctx); err != nil {
		return sample{}, err
	}
	s, err := t.observe(func() error {
		for range count {
			if err := action(); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return s, fmt.Errorf("%s: %w", label, err)
	}
	otherCores := (s.machineCPU - s.cpu).Seconds() / s.wall.Seconds()
	s.wall /= time.Duration(count)
	s.cpu /= time.Duration(count)
	megabytes := float64(slices.Max(s.received)) / 1e6 / float64(count)
	load, err := os.ReadFile("/proc/loadavg")
	fmt.Printf("%-34s wall %7.3f s  CPU %7.3f s  received %6.1f MB  other work %.2f cores  load %.4s\n",
		label, s.wall.Seconds(), s.cpu.Seconds(), megabytes, otherCores, load)
	return s, err
}

func (t *testbed) waitIdle(ctx context.Context) error {
	for {
		syscall.Sync()
		s, err := t.observe(func() error { return ctxtime.Sleep(ctx, idleTime) })
		if err != nil || s.cpu < maxIdleCPU && slices.Max(s.received) < maxIdleBytes {
			return err
		}
	}
}

// observe returns the change of the counters during action.
func (t *testbed) observe(action func() error) (sample, error) {
	before, err := t.readCounters()
	if err != nil {
		return sample{}, err
	}
	start := time.Now()
	if err := action(); err != nil {
		return sample{}, err
	}
	wall := time.Since(start)
	s, err := t.readCounters()
	s.wall = wall
	s.cpu -= before.cpu
	s.machineCPU -= before.machineCPU
	for i := range s.received {
		s.received[i] -= before.received[i]
	}
	return s, err
}

func (t *testbed) readCounters() (s sample, err error) {
	for i := range firstOfMany + *nodes {
		_, sentToNode, err := wires.Counters(os.Getpid(), nodeHost(i).Name)
		if err != nil {
			return s, err
		}
		s.received = append(s.received, sentToNode)
	}
	files, globErr := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil { // the process has exited
			continue
		}
		_, afterName, _ := strings.CutLast(string(text), ")")
		fields := strings.Fields(afterName)
		s.cpu += sumTicks(fields[13:15]) // reaped children
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		if pid != os.Getpid() && pid != t.registry.Process.Pid {
			s.cpu += sumTicks(fields[11:13])
		}
	}
	text, err := os.ReadFile("/proc/stat")
	if err := errors.Join(globErr, err); err != nil {
		return s, err
	}
	fields := strings.Fields(string(text))
	s.machineCPU = sumTicks(fields[1:4]) + sumTicks(fields[6:9]) // all but the idle time and the wait for I/O
	return s, nil
}

func sumTicks(fields []string) (total time.Duration) {
	for _, field := range fields {
		ticks, _ := strconv.Atoi(field)
		total += time.Duration(ticks) * tick
	}
	return total
}
