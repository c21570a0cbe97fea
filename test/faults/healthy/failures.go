package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// failure is a real failure of a rank or its host, which must restart the gang.
type failure struct {
	name         string
	maxStall     time.Duration // maximum median time until the next attempt takes a step
	inject, heal func(*testbed, *pb.Task, *rig.Process) error
	cause        string // text that `llmos report` must contain
	logged       string // text that the rank's log must contain by that step; empty if the host cannot write
}

var failures = []failure{
	{"host stopped", 12 * time.Second,
		func(_ *testbed, _ *pb.Task, h *rig.Process) error { return h.SignalHost(syscall.SIGSTOP) },
		func(_ *testbed, _ *pb.Task, h *rig.Process) error { return h.SignalHost(syscall.SIGCONT) }, "lost a node", ""},
	{"host cut from everybody", 12 * time.Second,
		func(s *testbed, _ *pb.Task, h *rig.Process) error {
			return s.partition([]*rig.Process{h}, slices.Concat(s.Servers, s.Agents))
		},
		func(s *testbed, _ *pb.Task, _ *rig.Process) error { return s.net.Heal() }, "lost a node", "this rank is suspended"},
	{"rank stopped", 30 * time.Second,
		func(_ *testbed, t *pb.Task, h *rig.Process) error { return h.SignalTask(t.Id, syscall.SIGSTOP) },
		func(*testbed, *pb.Task, *rig.Process) error { return nil }, "is stopped by a signal", "stack traces of this task's processes"},
}

// runFailures injects each failure into a gang and prints how long training stalled.
func (ts *testbed) runFailures(ctx context.Context, o options) (late error) {
	for _, i := range failures {
		var stall []time.Duration
		for n := 0; n < o.failures && (o.only == "" || o.only == i.name); n++ {
			d, err := ts.runFailure(ctx, i, 4-n%3)
			if err != nil {
				return fmt.Errorf("%s: %w", i.name, err)
			}
			stall = append(stall, d.Round(100*time.Millisecond))
		}
		if slices.Sort(stall); len(stall) == 0 {
			continue
		}
		if fmt.Printf("%-24s the next step after %v\n", i.name, stall); stall[len(stall)/2] > i.maxStall {
			late = errors.Join(late, fmt.Errorf("%s: the median stall is %s, want at most %s", i.name, stall[len(stall)/2], i.maxStall))
		}
	}
	return late
}

func (ts *testbed) runFailure(ctx context.Context, i failure, size int) (stall time.Duration, err error) {
	if err := ts.startGangs(ctx, size); err != nil {
		return 0, err
	}
	g := ts.gangs[0]
	t := g.tasks[size-1]
	host, began := ts.agentOfTask(t), time.Now()
	if err = i.inject(ts, t, host); err == nil {
		err = waitUntil(ctx, "the next attempt", func() bool { return g.steps(2, 0) > 0 })
	}
	if stall = time.Since(began); err == nil && i.logged != "" && !ts.logContains(t, i.logged) {
		err = fmt.Errorf("the log of task %s lacks %q, want it logged", t.Id, i.logged)
	}
	if err := errors.Join(err, i.heal(ts, t, host), ts.WaitReady(ctx)); err != nil {
		return 0, err
	}
	if _, err := ts.finishGangs(ctx); err != nil {
		return 0, err
	}
	report, err := ts.Run(ctx, "report", g.job)
	if err == nil && (!strings.Contains(report, i.cause) || !strings.Contains(report, host.Name)) {
		err = fmt.Errorf("llmos report lacks the cause %q or the node %s, want both:\n%s", i.cause, host.Name, report)
	}
	return stall, err
}
