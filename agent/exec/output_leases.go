package exec

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"llmos/agent/outputlease"
	"llmos/proto/util/ctxtime"
)

// This file renews the leases on a task's shared outputs, because the task's processes outlive the agent.
// See "Shared outputs" in agent/content/DESIGN.md.

// OutputLeasesFile is the file in a task directory that lists the task's leases by the index of the output.
const OutputLeasesFile = "output-leases.json"

// lastRenewalTimeout limits the wait for a renewal after the task has ended. A renewal that follows the
// agent's release would reserve the path again.
const lastRenewalTimeout = 2 * time.Second

// startOutputLeases renews the task's leases until stop is called. isBlocked is true if a renewal still
// waits for the file system.
func (s *shim) startOutputLeases() (stop func() (isBlocked bool)) {
	if s.spec.OutputScope == nil {
		return func() bool { return false }
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.holdOutputLeases(ctx)
	}()
	return func() bool {
		cancel()
		select {
		case <-done:
			return false
		case <-time.After(lastRenewalTimeout):
			return true
		}
	}
}

// holdOutputLeases follows the list of leases, which an in-place restart replaces. Each lease has its own
// goroutine, because the outputs can be on different mounts.
func (s *shim) holdOutputLeases(ctx context.Context) {
	var holders sync.WaitGroup
	defer holders.Wait()
	var previous []outputlease.Lease
	for {
		if listed, err := s.listOutputLeases(); err == nil {
			for _, lease := range listed {
				if !slices.Contains(previous, lease) {
					holders.Go(func() { s.holdOutputLease(ctx, lease) })
				}
			}
			previous = listed
		}
		if ctxtime.Sleep(ctx, outputlease.RenewInterval) != nil {
			return
		}
	}
}

// holdOutputLease renews a lease while it is listed. If the lease was revoked, holdOutputLease kills the
// task. It also revokes the next job's lease, because the task may already have written into that job's output.
func (s *shim) holdOutputLease(ctx context.Context, lease outputlease.Lease) {
	scope := s.spec.OutputScope
	for {
		if listed, err := s.listOutputLeases(); err == nil && !slices.Contains(listed, lease) {
			_ = scope.Apply(outputlease.View.Release, lease) // otherwise the lease expires
			return
		}
		err := scope.Apply(outputlease.View.Renew, lease) // the agent logs the other errors
		if errors.Is(err, outputlease.ErrRevoked) {
			s.handleRequest(controlRequest{Op: opFail, Reason: fmt.Sprintf("cannot use output %s: %v", lease.Output, err)})
			if err := scope.Apply(outputlease.View.RevokeOthers, lease); err != nil {
				s.logWarning("cannot revoke the other leases on an output", err)
			}
		}
		if ctxtime.Sleep(ctx, outputlease.RenewInterval) != nil {
			return
		}
	}
}

func (s *shim) listOutputLeases() ([]outputlease.Lease, error) {
	var byOutput map[int]outputlease.Lease
	_, err := readJSON(s.dir, OutputLeasesFile, &byOutput)
	return slices.Collect(maps.Values(byOutput)), err
}
