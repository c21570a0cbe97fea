package hooks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/transport/datadir"
)

// This file runs the prolog and the epilog. An epilog is recorded before its prolog starts, and the
// record is removed after the epilog succeeds. The epilog therefore runs at least once.

const epilogSuffix = ".epilog" // follows the name of a pendingEpilog in the name of its file

// Task describes a task to the prolog and the epilog.
type Task struct {
	ID string
	// Attempt is the same for the tasks of one attempt of a job. See AttemptKey.
	Attempt string
	Env     []string
	Context *pb.HookContext
}

// pendingEpilog is an epilog that has not succeeded yet, with the tasks that it follows. Its name is
// the ID of one of those tasks.
type pendingEpilog struct {
	Env    []string `json:"env"`
	JobKey string   `json:"job_key,omitempty"`
	// Tasks lists the tasks that have not ended. The last task stays in the list, so that the next
	// agent process repeats an interrupted epilog.
	Tasks []string `json:"tasks,omitempty"`
	// Attempt is set if the other tasks of that attempt share the prolog and the epilog.
	Attempt    string   `json:"attempt,omitempty"`
	PrologDone bool     `json:"prolog_done,omitempty"` // set only with Attempt
	FailedExit []string `json:"failed_exit,omitempty"` // the exit variables of the first task that failed

	Failure  string `json:"failure,omitempty"`   // empty until the epilog has failed
	FailedMS int64  `json:"failed_ms,omitempty"` // time of the first failure

	name        string
	busy        chan struct{} // closed when the prolog or the first run of the epilog ends; nil otherwise
	prologErr   error
	ending      bool // the last task has ended
	interrupted bool // the previous agent process did not finish the shared prolog
	retries     int
	retryAt     time.Time
}

// HasTaskHooks reports whether the node has a prolog or an epilog.
func (m *Manager) HasTaskHooks() bool { return m != nil && (m.Prolog != "" || m.Epilog != "") }

// RunProlog runs the prolog for a task, or waits for the prolog that the task shares with its attempt.
// The task must not start after an error. In either case, the caller must call RunEpilog when the task
// has ended.
func (m *Manager) RunProlog(ctx context.Context, t Task) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	e, err := m.admitTask(ctx, t)
	if err != nil {
		return err
	}
	if e.PrologDone || e.prologErr != nil || m.Prolog == "" {
		return e.prologErr
	}
	started := time.Now()
	defer e.markBusy()()
	err = m.runUnlocked(ctx, pb.Hook_HOOK_PROLOG, m.Prolog, append(slices.Clip(e.Env), "SLURM_SCRIPT_CONTEXT=prolog_slurmd"))
	if ctx.Err() != nil {
		return ctx.Err()
	}
	m.recordPrologResult(t, started, err)
	e.prologErr = err
	if err == nil && e.Attempt != "" {
		e.PrologDone = true
		m.saveEpilogOrWarn(e)
	}
	return err
}

// admitTask returns the recorded epilog that follows the task. m.mu must be held, and is released
// while another task of the attempt runs a hook.
func (m *Manager) admitTask(ctx context.Context, t Task) (*pendingEpilog, error) {
	e, err := m.awaitShared(ctx, t.Attempt)
	if err != nil {
		return nil, err
	}
	if e != nil {
		m.addExpectedTasks(e)
		e.addTask(t.ID)
	} else if err := m.checkAdmission(t); err != nil {
		return nil, err
	} else {
		e = &pendingEpilog{name: t.ID, Env: t.Env, JobKey: t.Context.GetJobKey(), Tasks: []string{t.ID}}
		if m.PerJob {
			e.Attempt = t.Attempt
			e.PrologDone = m.Prolog == ""
		}
	}
	if m.Epilog == "" && e.Attempt == "" {
		return e, nil // nothing follows the prolog
	}
	if err := m.DataDir.WriteJSON(epilogFile(e.name), e); err != nil {
		return nil, fmt.Errorf("cannot record the task's epilog: %w", err)
	}
	m.epilogs[e.name] = e
	m.publish() // e can replace the failed epilog of a task that starts over
	return e, nil
}

// checkAdmission rejects a task that the servers placed before they learned of a failed prolog or
// epilog. m.mu must be held.
func (m *Manager) checkAdmission(t Task) error {
	for _, f := range m.reported {
		if f.Hook != pb.Hook_HOOK_HEALTH_CHECK && !slices.Contains(t.Context.GetOverLimit(), f.JobKey) {
			return fmt.Errorf("the node is drained, because %s", f.Message)
		}
	}
	return nil
}

// RunEpilog ends a task, and runs the pending epilog unless the epilog also follows another task. It
// calls onStart before the epilog runs. A failed epilog is retried in the background. If ctx is
// canceled, the epilog stays pending.
func (m *Manager) RunEpilog(ctx context.Context, taskID string, exit exec.Exit, onStart func()) {
	if m == nil || ctx.Err() != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.endTask(taskID, exit)
	if e == nil {
		return
	}
	if m.Epilog == "" {
		m.removeEpilog(e.name)
		return
	}
	e.ending = true
	defer e.markBusy()()
	m.mu.Unlock()
	onStart()
	m.mu.Lock()
	exitEnv := e.FailedExit
	if exitEnv == nil {
		exitEnv = describeExitEnv(exit)
	}
	m.tryEpilog(ctx, e, exitEnv)
}

// tryEpilog runs an epilog once. m.mu must be held, and is released while the epilog runs.
func (m *Manager) tryEpilog(ctx context.Context, e *pendingEpilog, exitEnv []string) {
	env := slices.Concat(e.Env, exitEnv)
	err := m.runUnlocked(ctx, pb.Hook_HOOK_EPILOG, m.Epilog, append(slices.Clip(env), "SLURM_SCRIPT_CONTEXT=epilog_slurmd"))
	switch {
	case m.epilogs[e.name] != e: // an operator has cleared the failure
	case err == nil:
		m.removeEpilog(e.name)
	case ctx.Err() == nil:
		e.Env = env
		e.Attempt = ""
		e.Failure = err.Error()
		if e.FailedMS == 0 {
			e.FailedMS = time.Now().UnixMilli()
		}
		e.retryAt = time.Now().Add(backoff.Delay(minRetryDelay, maxRetryDelay, e.retries))
		e.retries++
		m.saveEpilogOrWarn(e)
		wake(m.retrySoon)
	}
	m.publish()
}

// runUnlocked runs a prolog or an epilog. m.mu must be held, and is released while the hook runs.
func (m *Manager) runUnlocked(ctx context.Context, hook pb.Hook, program string, env []string) error {
	m.mu.Unlock()
	defer m.mu.Lock()
	return m.run(ctx, hook, program, m.Timeout, env)
}

// TransferEpilog moves a pending epilog to the task that inherits the processes of an ended task.
func (m *Manager) TransferEpilog(fromID, toID, toAttempt string) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.epilogOfTask(fromID)
	if e == nil {
		return
	}
	e.removeTask(fromID)
	if shared := m.sharedEpilog(toAttempt); shared != nil && shared != e && !shared.ending {
		shared.addTask(toID)
		m.saveEpilogOrWarn(shared)
	} else {
		e.addTask(toID)
		if e.Attempt != "" {
			e.Attempt = toAttempt
		}
	}
	if len(e.Tasks) == 0 {
		m.removeEpilog(e.name)
		return
	}
	if e.name == fromID && slices.Contains(e.Tasks, toID) {
		m.renameEpilog(e, toID)
	}
	m.saveEpilogOrWarn(e)
}

// renameEpilog gives an epilog a new name. m.mu must be held.
func (m *Manager) renameEpilog(e *pendingEpilog, name string) {
	if err := os.Rename(m.DataDir.Path(epilogFile(e.name)), m.DataDir.Path(epilogFile(name))); err != nil {
		m.Log.Warn("failed to rename the epilog of a task that reuses processes", "task", name, "error", err)
		return
	}
	delete(m.epilogs, e.name)
	e.name = name
	m.epilogs[name] = e
}

// runRetries ends the drain after a failed prolog and repeats failed epilogs, each when it is due. A
// prolog is not repeated, because its task has moved on. The next task tests the prolog instead.
func (m *Manager) runRetries(ctx context.Context) {
	for ctx.Err() == nil {
		due, next := m.dueRetries(time.Now())
		for _, name := range due {
			m.retryEpilog(ctx, name)
		}
		if len(due) > 0 {
			continue
		}
		select {
		case <-ctx.Done():
		case <-m.retrySoon:
		case <-time.After(next):
		}
	}
}

func (m *Manager) retryEpilog(ctx context.Context, name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.epilogs[name]; e != nil && e.Failure != "" {
		m.tryEpilog(ctx, e, nil)
	}
}

// dueRetries clears the expired prolog failures. It returns the names of the epilogs that are due, and
// the time until the next retry.
func (m *Manager) dueRetries(now time.Time) (due []string, next time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	next = maxRetryDelay
	f := m.failures
	f.Prologs = slices.DeleteFunc(slices.Clone(f.Prologs), func(p prologFailure) bool { return !p.Until.After(now) })
	m.setFailures(f)
	for _, p := range f.Prologs {
		next = min(next, p.Until.Sub(now))
	}
	for _, name := range m.failedEpilogs() {
		if wait := m.epilogs[name].retryAt.Sub(now); wait > 0 {
			next = min(next, wait)
		} else {
			due = append(due, name)
		}
	}
	return due, next
}

func epilogFile(name string) string { return filepath.Join(dirName, name+epilogSuffix) }

// loadEpilog loads an epilog that the previous agent process recorded. m.mu must be held.
func (m *Manager) loadEpilog(name string) {
	e := &pendingEpilog{name: name}
	_, err := datadir.ReadJSON(m.DataDir.Path(epilogFile(name)), e)
	if len(e.Tasks) == 0 { // a record of an earlier release
		e.Tasks = []string{name}
	}
	journaled := slices.DeleteFunc(slices.Clone(e.Tasks), func(id string) bool { return !m.IsJournaled(id) })
	sharesProlog := e.Attempt != "" && len(journaled) > 0
	if err != nil || m.Epilog == "" && !sharesProlog {
		// An epilog without its task's variables could remove the files of other tasks.
		m.Log.Warn("skipping an epilog that is unreadable or no longer configured", "task", name, "error", err)
		m.removeEpilog(name)
		return
	}
	if len(journaled) > 0 {
		e.Tasks = journaled
		e.interrupted = e.Attempt != "" && !e.PrologDone
	} else if e.Failure == "" {
		e.Failure = "the epilog of a lost task has not run yet"
		e.Attempt = ""
		e.retryAt = time.Now().Add(minRetryDelay) // lets the agent kill the task's remaining processes first
	}
	m.epilogs[name] = e
}

// saveEpilogOrWarn updates the record of an epilog. m.mu must be held.
func (m *Manager) saveEpilogOrWarn(e *pendingEpilog) {
	if err := m.DataDir.WriteJSON(epilogFile(e.name), e); err != nil {
		m.Log.Warn("failed to update the record of an epilog; a hook may run again if the agent restarts", "task", e.name, "error", err)
	}
}

// removeEpilog forgets an epilog. m.mu must be held.
func (m *Manager) removeEpilog(name string) {
	delete(m.epilogs, name)
	if err := os.Remove(m.DataDir.Path(epilogFile(name))); err != nil && !errors.Is(err, os.ErrNotExist) {
		m.Log.Warn("failed to remove the record of an epilog; the epilog runs again if the agent restarts", "task", name, "error", err)
	}
}
