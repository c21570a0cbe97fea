package save

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"

	"llmos/agent/outputlease"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file holds the leases on a task's shared outputs. The task's directory lists the leases, so
// that the next agent process can renew them.

var errLeaseRevoked = errors.New("another job started to use the same path " +
	"while this node's agent was stopped or could not reach the file system; " +
	"run the job again")

// OutputLeases renews the leases of one task. It is nil for a task that needs none.
type OutputLeases struct {
	results    *Results
	assignment *pb.Assignment
	agentCtx   context.Context
	taskCtx    context.Context
	endTask    context.CancelFunc
}

// NewOutputLeases returns an empty set of leases. ctx is canceled if the agent stops.
func (res *Results) NewOutputLeases(ctx context.Context, a *pb.Assignment) *OutputLeases {
	if len(a.GetOutputs()) == 0 || a.GetRole().GetWorkdir() == "" {
		return nil
	}
	l := &OutputLeases{results: res, assignment: a, agentCtx: ctx}
	l.taskCtx, l.endTask = context.WithCancel(context.WithoutCancel(ctx))
	return l
}

// Acquire reserves the shared outputs of a starting task.
func (l *OutputLeases) Acquire(ctx context.Context, reportWaiting, warn func(string)) error {
	if l == nil || !l.results.hasSharedOutputs(l.assignment) {
		return nil
	}
	a := l.assignment
	view, err := l.results.openLeaseView(a)
	if err != nil {
		return nil // starting the task will report the error
	}
	defer func() { _ = view.Base.Close() }()
	held := map[int]outputlease.Lease{}
	for i, out := range a.Outputs {
		hasWaited := false
		request := outputlease.Request{Output: out.GetPath(), Job: leaseHolder(a), Epoch: uint64(a.GetTask().GetEpoch())}
		request.OnWait = sync.OnceFunc(func() {
			hasWaited = true
			reportWaiting("waiting for another job to release the path of output " + out.GetPath())
		})
		request.OnTakeover = sync.OnceFunc(func() {
			warn("output " + out.GetPath() + " was reserved by a job whose agent has stopped; if that job still runs, the output can include its files")
		})
		lease, err := view.Acquire(ctx, request)
		if hasWaited {
			reportWaiting("")
		}
		if err != nil {
			return fmt.Errorf("cannot use output %s: %w", out.GetPath(), err)
		}
		if lease == nil { // the task cannot change the output
			continue
		}
		held[i] = *lease
		go l.hold(*lease)
	}
	return writeRecord(l.results.leaseListPath(a), held)
}

// leaseHolder identifies a job. Clusters that share a file system can have the same job IDs.
func leaseHolder(a *pb.Assignment) string {
	return hashName(fmt.Sprintln(a.GetTask().GetJobId(), a.GetJobNumber(), a.GetUser()))
}

// Adopt continues the leases that an earlier agent process has acquired.
func (l *OutputLeases) Adopt() {
	if l == nil {
		return
	}
	held, err := l.results.readLeaseList(l.assignment)
	if err != nil {
		l.results.manager.Log().Warn("failed to read the leases on shared outputs", "task", l.assignment.GetTask().GetId(), "error", err)
	}
	for _, lease := range held {
		go l.hold(lease)
	}
}

// Close releases the leases in the background, unless the agent is stopping.
func (l *OutputLeases) Close() {
	if l != nil && l.agentCtx.Err() == nil {
		l.endTask()
	}
}

// hold renews a lease until the task ends or the agent stops.
func (l *OutputLeases) hold(lease outputlease.Lease) {
	ctx, cancel := context.WithCancel(l.taskCtx)
	defer cancel()
	defer context.AfterFunc(l.agentCtx, cancel)()
	hasWarned := false
	update := func(change func(outputlease.View, outputlease.Lease) error) {
		view, err := l.results.openLeaseView(l.assignment)
		if err == nil {
			err = errors.Join(change(view, lease), view.Base.Close())
		}
		if err != nil && !hasWarned {
			hasWarned = true
			l.results.manager.Log().Warn("failed to update the lease on a shared output", "task", l.assignment.GetTask().GetId(), "error", err)
		}
	}
	for ctxtime.Sleep(ctx, outputlease.RenewInterval) == nil {
		update(outputlease.View.Renew)
	}
	if l.taskCtx.Err() != nil {
		update(outputlease.View.Release)
	}
}

// checkLease returns an error if another job has taken over the task's i-th output.
func (res *Results) checkLease(a *pb.Assignment, i int) error {
	held, err := res.readLeaseList(a)
	lease, isHeld := held[i]
	if !isHeld {
		return err
	}
	view, err := res.openLeaseView(a)
	if err != nil {
		return err
	}
	defer func() { _ = view.Base.Close() }()
	if view.IsRevoked(lease) {
		return errLeaseRevoked
	}
	return nil
}

// openLeaseView returns the task's view of the file system. The caller must close its Base.
func (res *Results) openLeaseView(a *pb.Assignment) (view outputlease.View, err error) {
	site := res.manager.Site()
	if view.Access, err = site.FileAccess(a, ""); err != nil {
		return view, err
	}
	view.Workdir = "."
	view.Base, err = site.OpenWorkdir(a, view.Access)
	if err != nil || taskenv.RunsInContainer(a) {
		return view, err
	}
	_ = view.Base.Close() // on the host, a link can lead out of the working directory
	view.Workdir = site.Workdir(a)
	view.Base, err = view.Access.Root()
	return view, err
}

func (res *Results) leaseListPath(a *pb.Assignment) string {
	return filepath.Join(res.manager.Site().TaskDir(a.GetTask().GetId()), "output-leases.json")
}

// readLeaseList returns the task's leases by the index of the output.
func (res *Results) readLeaseList(a *pb.Assignment) (held map[int]outputlease.Lease, err error) {
	_, err = readRecord(res.leaseListPath(a), &held)
	return held, err
}
