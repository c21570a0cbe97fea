package restore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	pb "llmos/proto/llmos/v1"
)

// This file serves the reads of a task's on-demand files.

const mountCheckInterval = time.Second

// Mount serves the reads of one task's on-demand files. Failed, Failure, NeedsRepair and Close
// accept a nil Mount.
type Mount struct {
	manager *content.Manager
	mount   ondemand.Mount
	spec    *ondemand.Spec
	files   []*content.SourceFile // by position in spec.Files; nil if the assignment lacks the part

	failed   chan struct{}
	failOnce sync.Once
	stops    []func()
}

// ServeMount serves a task's on-demand files until Close is called. It returns nil if the task has
// none.
func (rs *Restorer) ServeMount(a *pb.Assignment) *Mount {
	if a.GetResume().GetCheckpoint().GetTree() == nil {
		return nil
	}
	m := &Mount{manager: rs.manager, mount: rs.manager.Task(a).Mount(), failed: make(chan struct{})}
	var err error
	if m.spec, err = m.mount.Load(); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = m.serve(a)
	}
	if err != nil {
		m.spec = &ondemand.Spec{}
		m.fail(ondemand.Failure{Reason: "cannot serve the restored checkpoint files: " + err.Error()})
	}
	return m
}

func (m *Mount) serve(a *pb.Assignment) error {
	holdings := taskdir.ResumeHoldings(a)
	parts := map[checkpoint.Digest]*content.Part{}
	m.files = make([]*content.SourceFile, len(m.spec.Files))
	for i, f := range m.spec.Files {
		if holdings[f.Part] == nil {
			return fmt.Errorf("the task's checkpoint has no part %s", f.Part)
		}
		if parts[f.Part] == nil {
			part, err := m.manager.OpenPart(holdings[f.Part])
			if err != nil {
				return err
			}
			parts[f.Part] = part
			// The servers delete the checkpoint early if this node has a copy of every part.
			m.stops = append(m.stops, part.Release)
		}
		m.files[i] = parts[f.Part].File(f.Stored, f.Size)
	}
	stopServing, err := m.mount.Serve(m.spec, m.ReadAt)
	if err != nil {
		return err
	}
	ctx, stopWatching := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { m.watch(ctx) })
	m.stops = append(m.stops, stopServing, watching.Wait, stopWatching)
	return nil
}

// ReadAt fills dst from the file at the given position in the mount's ondemand.Spec. A failed read
// is recorded as the mount's failure.
func (m *Mount) ReadAt(ctx context.Context, file int, offset int64, dst []byte) error {
	err := m.files[file].ReadAt(ctx, dst, offset)
	if err == nil || ctx.Err() != nil {
		return err
	}
	failure := ondemand.Failure{Reason: fmt.Sprintf("cannot read the restored file %s on node %s: %v", m.spec.Files[file].Path, m.manager.Site().NodeName, err)}
	if noCopy, isDefinite := errors.AsType[*content.NoIntactCopyError](err); isDefinite {
		failure.NoIntactCopy = true
		failure.SourceIDs = noCopy.SourceIDs
	}
	m.fail(failure)
	return err
}

// watch detects the death of the server, and a failure that the server has recorded.
func (m *Mount) watch(ctx context.Context) {
	tick := time.NewTicker(mountCheckInterval)
	defer tick.Stop()
	for m.Failure() == nil {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if exec.HasExited(m.mount.TaskDir) {
			return
		}
		m.checkServer()
	}
	m.failOnce.Do(func() { close(m.failed) })
}

func (m *Mount) checkServer() {
	if !m.mount.IsServing() {
		m.fail(ondemand.Failure{ServerDied: true, Reason: "the process that serves the restored checkpoint files on node " + m.manager.Site().NodeName + " was killed"})
	}
}

func (m *Mount) fail(f ondemand.Failure) {
	if err := m.mount.RecordFailure(f); err != nil {
		m.manager.Log().Warn("failed to record why a task cannot read its checkpoint", "reason", f.Reason, "error", err)
	}
	m.failOnce.Do(func() { close(m.failed) })
}

// Failed returns a channel that is closed when the task can no longer read its files.
func (m *Mount) Failed() <-chan struct{} {
	if m == nil {
		return nil
	}
	return m.failed
}

// Failure returns the reason why the task could not read its files, or nil.
func (m *Mount) Failure() *ondemand.Failure {
	if m == nil {
		return nil
	}
	return m.mount.Failure()
}

// NeedsRepair reports whether the task's directories lack their on-demand files, or were mounted
// again since the task started.
func (m *Mount) NeedsRepair() bool {
	if m == nil {
		return false
	}
	failure := m.Failure()
	return !m.mount.IsMounted() || failure != nil && failure.ServerDied
}

// Repair makes the directories of an ended task complete again, so that the agent can store the last save
// and the outputs.
func (m *Mount) Repair() {
	if m.mount.HasDied() {
		m.checkServer()
	}
	if err := m.mount.Ensure(); err != nil {
		m.fail(ondemand.Failure{Reason: "cannot mount the restored checkpoint files again: " + err.Error()})
	}
}

// Close stops serving. The files stay mounted until the agent retires the task.
func (m *Mount) Close() {
	if m == nil {
		return
	}
	for _, stop := range slices.Backward(m.stops) {
		stop()
	}
}
