package hooks

import (
	"context"
	"fmt"
	"slices"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file tracks which tasks a pending epilog follows. With Config.PerJob, these are all tasks of an
// attempt on the node. Otherwise, each task has its own epilog.

// AttemptKey returns the value of Task.Attempt for a task.
func AttemptKey(t *pb.Task) string { return fmt.Sprintf("%s.e%d", t.GetJobId(), t.GetEpoch()) }

// ExpectTask announces a task that is about to start, so that the shared epilog waits for the task even
// if the other tasks end before this one reaches the prolog. The caller must call RunEpilog when the
// task has ended.
func (m *Manager) ExpectTask(taskID, attempt string) {
	if !m.HasTaskHooks() || !m.PerJob {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected[taskID] = attempt
}

// addExpectedTasks adds the announced tasks of e's attempt to e. m.mu must be held.
func (m *Manager) addExpectedTasks(e *pendingEpilog) {
	for id, attempt := range m.expected {
		if attempt == e.Attempt && !e.ending && !e.interrupted {
			e.addTask(id)
			delete(m.expected, id)
		}
	}
}

// sharedEpilog returns the epilog that the tasks of an attempt share, or nil. m.mu must be held.
func (m *Manager) sharedEpilog(attempt string) *pendingEpilog {
	for _, e := range m.epilogs {
		if e.Attempt != "" && e.Attempt == attempt {
			return e
		}
	}
	return nil
}

// awaitShared is like sharedEpilog, but first waits until no hook of the attempt is running. m.mu must
// be held, and is released during the wait.
func (m *Manager) awaitShared(ctx context.Context, attempt string) (*pendingEpilog, error) {
	for ctx.Err() == nil {
		e := m.sharedEpilog(attempt)
		if e == nil || e.busy == nil {
			return e, nil
		}
		busy := e.busy
		m.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-busy:
		}
		m.mu.Lock()
	}
	return nil, ctx.Err()
}

// epilogOfTask returns the epilog that is waiting for a task, or nil. m.mu must be held.
func (m *Manager) epilogOfTask(taskID string) *pendingEpilog {
	for _, e := range m.epilogs {
		if e.Failure == "" && !e.ending && slices.Contains(e.Tasks, taskID) {
			return e
		}
	}
	return nil
}

// endTask records the end of a task, and returns the task's epilog if that is due. m.mu must be held.
func (m *Manager) endTask(taskID string, exit exec.Exit) *pendingEpilog {
	if shared := m.sharedEpilog(m.expected[taskID]); shared != nil {
		m.addExpectedTasks(shared)
	}
	delete(m.expected, taskID)
	e := m.epilogOfTask(taskID)
	if e == nil {
		return nil
	}
	m.addExpectedTasks(e)
	// After an interrupted prolog, no task has started, and the epilog must precede the next prolog.
	if len(e.Tasks) == 1 || e.interrupted {
		return e
	}
	e.removeTask(taskID)
	if e.FailedExit == nil && (exit.State == exec.Failed || exit.State == exec.Lost) {
		e.FailedExit = describeExitEnv(exit)
	}
	m.saveEpilogOrWarn(e)
	return nil
}

func (e *pendingEpilog) addTask(id string) {
	if !slices.Contains(e.Tasks, id) {
		e.Tasks = append(e.Tasks, id)
	}
}

func (e *pendingEpilog) removeTask(id string) {
	e.Tasks = slices.DeleteFunc(e.Tasks, func(other string) bool { return other == id })
}

// markBusy makes the attempt's other tasks wait until done is called. The manager's mutex must be held
// for both calls.
func (e *pendingEpilog) markBusy() (done func()) {
	busy := make(chan struct{})
	e.busy = busy
	return func() {
		e.busy = nil
		close(busy)
	}
}
