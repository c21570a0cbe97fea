package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"llmos/agent/reconcile"
	"llmos/agent/taskenv"
	"llmos/agent/weights"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// This file changes the weights of a running replica. The leader first names the next version, which the
// agent stages while the engine answers. It then makes that version the target, which the agent loads.

const (
	minWeightsRetryDelay = time.Second
	maxWeightsRetryDelay = time.Minute
	// A sync of the weights blocks the small writes with which the node's other replicas switch versions.
	// The sync therefore starts syncDelayAfterLoad after the load, or maxSyncDelay after the staging.
	syncDelayAfterLoad = 3 * time.Second
	maxSyncDelay       = 30 * time.Second
)

// weightsUpdater stages and loads the weights of one task, in its own goroutine.
type weightsUpdater struct {
	taskRunner
	assignment    *pb.Assignment
	dir           weights.Dir
	engine        weights.Engine
	suspendProbes func() (resume func())
	desired       atomic.Pointer[pb.AssignedWeights]
	changed       chan struct{} // signaled when desired changes
	stop          context.CancelFunc

	state         weights.State
	persistStaged func() error // syncs the most recently staged version; nil if that is done
	syncDue       <-chan time.Time
}

// weightsEvent carries the state of a task's weights. If failure is set, the engine must not serve any more.
type weightsEvent struct {
	id      string
	state   weights.State
	failure string
}

func (e weightsEvent) apply(sup *supervisor) {
	t := sup.tasks[e.id]
	if t == nil {
		return
	}
	t.weightsReport = e.state.Report()
	t.unreported, t.acked = true, false
	if e.failure != "" && t.phase == reconcile.Running && t.handle != nil {
		sup.log.Warn("stopping task after a failed change of its weights", "task", e.id, "reason", e.failure)
		sup.failRunningTask(t, e.failure)
	}
}

// startWeightsUpdaters starts an updater for each running task that needs one.
func (sup *supervisor) startWeightsUpdaters(ctx context.Context) {
	for _, t := range sup.needUpdater {
		if t.phase != reconcile.Running {
			continue
		}
		a, id := t.assignment, t.id()
		ctx, stop := context.WithCancel(ctx)
		u := &weightsUpdater{taskRunner: sup.runner, assignment: a, dir: weights.DirOf(sup.site.TaskDir(id)), stop: stop, changed: make(chan struct{}, 1),
			engine:        weights.Engine{Service: a.Service, Role: a.Role, Hosts: sup.probes.hosts, Port: taskenv.NamedPorts(a)[cmp.Or(a.Service.Port, "http")]},
			suspendProbes: func() func() { return sup.probes.suspendTask(id) }}
		t.updater = u
		u.setDesired(sup.desired[id].GetWeights())
		sup.work.Go(func() { u.run(ctx) })
	}
	sup.needUpdater = nil
}

// setDesired passes the latest assignment to the goroutine. u may be nil.
func (u *weightsUpdater) setDesired(w *pb.AssignedWeights) {
	if u == nil || w == nil {
		return
	}
	u.desired.Store(w)
	u.signalChange()
}

func (u *weightsUpdater) signalChange() {
	select {
	case u.changed <- struct{}{}:
	default:
	}
}

func (u *weightsUpdater) run(ctx context.Context) {
	var err error
	if u.state, err = u.dir.LoadState(); err != nil || u.state.Loaded == 0 {
		u.report(fmt.Sprintf("cannot read the state of the task's weights: %v", cmp.Or(err, errors.New("the file is missing"))))
		return
	}
	interrupted := cmp.Or(u.state.Version, &pb.WeightVersion{Serial: u.state.Loading, Number: u.state.LoadingNumber})
	if u.state.Loading != 0 && !u.load(ctx, interrupted) {
		return
	}
	u.report("")
	defer u.persist()
	var retry <-chan time.Time
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-u.changed:
		case <-retry:
		case <-u.syncDue:
			if !u.persist() {
				return
			}
			continue
		}
		desired := u.desired.Load()
		if v := desired.Target.Version; u.state.MustLoad(v) && !u.load(ctx, v) {
			return
		}
		// A delta needs a complete base.
		if u.state.MustStage(desired.Next.GetVersion()) && !u.persist() {
			return
		}
		err := u.stage(ctx, desired)
		if retry = nil; err != nil && ctx.Err() == nil {
			u.post(taskWarningEvent{u.assignment.Task.Id, fmt.Sprintf("cannot prepare the next weights on node %s: %v", u.site.NodeName, err)})
			retry = time.After(backoff.Delay(minWeightsRetryDelay, maxWeightsRetryDelay, failures))
			failures++
		} else if failures > 0 {
			u.post(taskWarningEvent{u.assignment.Task.Id, ""})
			failures = 0
		}
	}
}

// persist syncs the most recently staged version, and reports whether the task can continue.
func (u *weightsUpdater) persist() bool {
	if u.persistStaged == nil {
		return true
	}
	err := u.persistStaged()
	u.persistStaged = nil
	if err != nil {
		u.report(err.Error())
	}
	return err == nil
}

// stage fetches and checks the next version, if there is one. It gives up as soon as the leader names
// another version.
func (u *weightsUpdater) stage(ctx context.Context, desired *pb.AssignedWeights) error {
	next := desired.Next
	serial := next.GetVersion().GetSerial()
	if !u.state.MustStage(next.GetVersion()) {
		return nil
	}
	if u.state.Staged != 0 {
		u.state.Staged = 0
		u.report("")
	}
	if err := u.dir.RemoveExcept(u.state.Loaded); err != nil {
		return err
	}
	stagingCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		var err error
		u.persistStaged, err = u.content.StageNextWeights(stagingCtx, u.assignment, desired)
		done <- err
	}()
	for hasChanged := false; ; {
		select {
		case <-u.changed:
			if hasChanged = true; u.desired.Load().Next.GetVersion().GetSerial() != serial {
				cancel()
			}
		case err := <-done:
			if hasChanged {
				u.signalChange() // for the caller's loop
			}
			u.syncDue = time.After(maxSyncDelay)
			return u.recordStaged(serial, err, stagingCtx.Err() != nil)
		}
	}
}

func (u *weightsUpdater) recordStaged(serial uint64, err error, canceled bool) error {
	invalid, isInvalid := errors.AsType[*weights.InvalidError](err)
	switch {
	case canceled:
		return nil
	case isInvalid:
		u.state.Failed, u.state.Reason = serial, invalid.Reason
	case err != nil:
		return err
	default:
		u.state.Staged = serial
	}
	u.report("")
	return nil
}

// load makes the engine serve a staged version, and reports whether the task can continue.
func (u *weightsUpdater) load(ctx context.Context, v *pb.WeightVersion) bool {
	serial := v.Serial
	number := v.Number
	u.state.Version = v
	resumeProbes := u.suspendProbes()
	u.state.Loading, u.state.LoadingNumber = serial, number
	err := u.dir.SaveState(u.state)
	if err == nil {
		err = u.dir.Select(serial)
	}
	if err == nil {
		err = u.engine.Reload(ctx, u.dir.Current(), number)
	}
	if ctx.Err() != nil {
		return false
	}
	if err != nil {
		if invalid, isInvalid := errors.AsType[*weights.InvalidError](err); isInvalid {
			u.state.Failed, u.state.Reason = serial, invalid.Reason
		}
		u.report(fmt.Sprintf("cannot load version %d of the weights: %v", number, err))
		return false
	}
	resumeProbes()
	u.state.FinishLoad(v)
	u.syncDue = time.After(syncDelayAfterLoad)
	u.report("")
	if err := u.dir.RemoveExcept(serial); err != nil {
		u.warn("failed to remove old weights", "task", u.assignment.Task.Id, "error", err)
	}
	return true
}

// report saves the state and passes it to the supervisor.
func (u *weightsUpdater) report(failure string) {
	if err := u.dir.SaveState(u.state); err != nil {
		u.warn("failed to save the state of a task's weights", "task", u.assignment.Task.Id, "error", err)
	}
	u.post(weightsEvent{u.assignment.Task.Id, u.state, failure})
}
