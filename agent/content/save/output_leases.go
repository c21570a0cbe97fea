package save

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"

	"llmos/agent/exec"
	"llmos/agent/outputlease"
	"llmos/agent/recordfile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file holds the leases on a task's shared outputs. The task's directory lists the leases, so
// that the shim and the next agent process can renew them.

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
func (l *OutputLeases) Acquire(ctx context.Context, reportWaiting func(string)) error {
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
	return recordfile.WriteJSON(l.results.leaseListPath(a), held)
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
		scope, err := l.results.leaseScope(l.assignment)
		if err == nil {
			err = scope.Apply(change, lease)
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
		return outputlease.ErrRevoked
	}
	return nil
}

// openLeaseView returns the task's view of the file system. The caller must close its Base.
func (res *Results) openLeaseView(a *pb.Assignment) (outputlease.View, error) {
	scope, err := res.leaseScope(a)
	if err != nil {
		return outputlease.View{}, err
	}
	return scope.Open()
}

func (res *Results) leaseScope(a *pb.Assignment) (*outputlease.Scope, error) {
	site := res.manager.Site()
	access, err := site.FileAccess(a, "")
	if err != nil {
		return nil, err
	}
	scope := &outputlease.Scope{Access: access, Workdir: site.Workdir(a)}
	if taskenv.RunsInContainer(a) {
		scope.MountDir, scope.Workdir = site.MountedWorkdir(a)
	}
	return scope, nil
}

// ShimLeaseScope returns the scope in which the task's shim renews leases, or nil if the shim needs none.
// Processes without outputs can continue as a task that has some.
func (res *Results) ShimLeaseScope(a *pb.Assignment) *outputlease.Scope {
	mayGetOutputs := res.manager.Site().CanParkProcesses(a) && a.GetRole().GetWorkdir() != ""
	if !res.hasSharedOutputs(a) && !mayGetOutputs {
		return nil
	}
	scope, _ := res.leaseScope(a) // starting the task will report the error
	return scope
}

func (res *Results) leaseListPath(a *pb.Assignment) string {
	return filepath.Join(res.manager.Site().TaskDir(a.GetTask().GetId()), exec.OutputLeasesFile)
}

// readLeaseList returns the task's leases by the index of the output.
func (res *Results) readLeaseList(a *pb.Assignment) (held map[int]outputlease.Lease, err error) {
	_, err = recordfile.ReadOptionalJSON(res.leaseListPath(a), &held)
	return held, err
}
