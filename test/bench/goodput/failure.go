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

const (
	manualKillTimeout = 2 * time.Minute // time until the benchmark kills a hung rank, as an operator would
	slowdownDuration  = 10 * time.Second
	slowdownInterval  = 20 * time.Millisecond // a slow rank alternates between paused and running at this interval
)

// faultTarget is the rank into which a failure is injected, and the host of that rank.
type faultTarget struct {
	cluster *cluster
	task    *pb.Task
	host    *rig.Process
}

// failure is a kind of failure that the benchmark can inject. The repair function undoes any
// lasting damage, and runs after the training job has resumed or been abandoned.
type failure struct {
	name   string
	inject func(*faultTarget, context.Context) error
	repair func(*faultTarget, context.Context) error
}

// failureKinds are the failures that a failure list may contain.
var failureKinds = []failure{
	{"rank killed", func(v *faultTarget, _ context.Context) error { return v.host.KillTask(v.task.Id) }, noop},
	{"device error", (*faultTarget).injectDeviceError, (*faultTarget).repairDevice},
	{"host killed", func(v *faultTarget, _ context.Context) error { v.host.KillHost(); return nil }, (*faultTarget).restartHost},
	{"host silent", func(v *faultTarget, _ context.Context) error { return v.host.SignalHost(syscall.SIGSTOP) }, (*faultTarget).resumeHost},
	{"rank hung", func(v *faultTarget, _ context.Context) error { return v.host.SignalTask(v.task.Id, syscall.SIGSTOP) }, noop},
	{"rank slow", (*faultTarget).slowDown, noop},
}

func noop(*faultTarget, context.Context) error { return nil }

// injectDeviceError makes the rank's device report an uncorrectable memory error.
func (t *faultTarget) injectDeviceError(ctx context.Context) error {
	c, err := t.cluster.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	nodes, err := c.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
	for _, n := range nodes.GetNodes() {
		for _, a := range n.Allocations {
			if a.TaskId == t.task.Id {
				return t.cluster.writeDeviceScript(t.host.Name, "xids: [{device: "+a.Devices[0].DeviceId+", xid: 48}]\n")
			}
		}
	}
	return errors.Join(err, fmt.Errorf("task %s has no device", t.task.Id))
}

func (t *faultTarget) repairDevice(ctx context.Context) error {
	if err := t.cluster.writeDeviceScript(t.host.Name, ""); err != nil {
		return err
	}
	_, err := t.cluster.Run(ctx, "repair", t.host.Name)
	return err
}

func (t *faultTarget) restartHost(ctx context.Context) error {
	if err := t.host.Start(); err != nil {
		return err
	}
	return t.cluster.WaitReady(ctx)
}

func (t *faultTarget) resumeHost(ctx context.Context) error {
	if err := t.host.SignalHost(syscall.SIGCONT); err != nil {
		return err
	}
	return t.cluster.WaitReady(ctx)
}

// slowDown runs the rank at half speed for slowdownDuration by repeatedly pausing the rank.
func (t *faultTarget) slowDown(ctx context.Context) error {
	beat := time.NewTicker(slowdownInterval)
	defer beat.Stop()
	signals := []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT}
	for i := range int(slowdownDuration / slowdownInterval) {
		if err := t.host.SignalTask(t.task.Id, signals[i%2]); err != nil {
			return err
		}
		select {
		case <-beat.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return t.host.SignalTask(t.task.Id, syscall.SIGCONT)
}

// repeatEachKind returns a list that cycles through the distinct failure kinds in list the given
// number of times.
func repeatEachKind(list []failure, times int) (failures []failure) {
	var once []failure
	for _, kind := range failureKinds {
		if slices.ContainsFunc(list, func(f failure) bool { return f.name == kind.name }) {
			once = append(once, kind)
		}
	}
	return slices.Repeat(once, times)
}

// parseFailures parses a failure list, which has one failure name per line. Blank lines and #
// comments are ignored.
func parseFailures(list string) (failures []failure, err error) {
	for n, line := range strings.Split(list, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		i := slices.IndexFunc(failureKinds, func(f failure) bool { return f.name == line })
		if i < 0 {
			return nil, fmt.Errorf("line %d: there is no failure %q; there are rank killed, device error, host killed, host silent, rank hung and rank slow", n+1, line)
		}
		failures = append(failures, failureKinds[i])
	}
	if len(failures) == 0 {
		return nil, fmt.Errorf("the list has no failures")
	}
	return failures, nil
}
