package selftest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

const (
	stateFile          = "tests.json"
	testTimeout        = 55 * time.Second
	postFailureDelay   = 30 * time.Second // delay before testing, so the job can restart here or fetch its state from this node
	retestCooldown     = 6 * time.Hour    // minimum time between tests that task failures trigger
	slowRetestInterval = 10 * time.Minute // interval for retesting a host whose failure a passing test can clear
	pollInterval       = 5 * time.Second
)

// Options configures a Manager.
type Options struct {
	Checkers Checkers
	Node     func() *pb.Node
	SetUnfit func(reason string) // receives why the node must not take new tasks, or ""; must not call the Manager
	Dir      *datadir.Dir
	Log      *slog.Logger
}

// suspiciousFailure is a task failure that suggests a hardware problem and has not been followed by
// a test yet.
type suspiciousFailure struct {
	Reason string    `json:"why"`
	Job    string    `json:"job"`
	Epoch  uint64    `json:"epoch"`
	At     time.Time `json:"at"`
}

// persistedState is the content of stateFile. The state survives a reboot, because a reboot does
// not fix hardware.
type persistedState struct {
	findings
	Suspect *suspiciousFailure `json:"suspect"`
	Cleared time.Time          `json:"cleared"` // when a test last cleared Suspect
}

// testRun is a running test.
type testRun struct {
	cancel context.CancelFunc
	done   chan struct{}
	result *pb.TestNodeResponse // set before done is closed; nil if the test was canceled
}

// Manager decides when to test the host and keeps the results. A Manager is safe for concurrent
// use.
type Manager struct {
	Options
	wg sync.WaitGroup

	mu sync.Mutex
	persistedState
	tasks    map[string]*pb.Assignment // tasks that have not exited, by ID
	current  *testRun
	lastTest time.Time // when the last test finished
	closed   bool
}

// NewManager returns a Manager with the state that an earlier run of the agent saved.
func NewManager(o Options) *Manager {
	k := &Manager{Options: o, tasks: map[string]*pb.Assignment{}}
	if _, err := datadir.ReadJSON(o.Dir.Path(stateFile), &k.persistedState); err != nil {
		k.Log.Warn("failed to read earlier hardware test results; discarding them", "error", err)
	}
	if k.Failed == nil || k.Best == nil {
		k.findings = newFindings()
	}
	k.SetUnfit(k.unfitReason())
	return k
}

// Run starts background tests when they are due, until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		select {
		case now := <-ticker.C:
			m.startTestIfDue(now)
		case <-ctx.Done():
			m.close()
			return
		}
	}
}

func (m *Manager) close() {
	m.mu.Lock()
	if m.closed = true; m.current != nil {
		m.current.cancel()
	}
	m.mu.Unlock()
	m.wg.Wait()
}

func (m *Manager) startTestIfDue(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.needsTest() && now.Sub(m.Suspect.At).Abs() >= postFailureDelay: // Abs, because the clock may have been set back
		m.startTestLocked(m.Suspect.Reason)
	case len(m.Failed) > 0 && !m.needsRepair() && len(m.tasks) == 0 && now.Sub(m.lastTest) >= slowRetestInterval:
		m.startTestLocked("the previous hardware test was too slow")
	}
}

// needsTest reports whether a suspicious failure is awaiting a test. No test is needed while a
// later attempt of the failed job is running on this node.
func (m *Manager) needsTest() bool {
	if m.Suspect == nil {
		return false
	}
	for _, a := range m.tasks {
		if t := a.GetTask(); t.GetJobId() == m.Suspect.Job && t.GetEpoch() > m.Suspect.Epoch {
			return false
		}
	}
	return true
}

// AdoptTask registers a task that an earlier run of the agent started.
func (m *Manager) AdoptTask(a *pb.Assignment) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tasks[a.GetTask().GetId()] = a
}

// AdmitTask registers a new task and blocks until any test that the task must wait for has
// finished. It returns an error if the node has failed a test. While the task waits, setWaitReason
// holds an explanation, which is reset to "" afterward.
func (m *Manager) AdmitTask(ctx context.Context, a *pb.Assignment, setWaitReason func(reason string)) error {
	if t := m.registerTask(a); t != nil {
		setWaitReason(fmt.Sprintf("waiting for a hardware test of node %s, which takes at most a minute", m.Node().GetName()))
		defer setWaitReason("")
		select {
		case <-t.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if reason := m.unfitReason(); reason != "" {
		return errors.New(reason)
	}
	return nil
}

// registerTask registers a new task and returns the test that the task must wait for, or nil. A
// task of the job that failed suspiciously cancels a running test instead of waiting.
func (m *Manager) registerTask(a *pb.Assignment) *testRun {
	m.mu.Lock()
	defer m.mu.Unlock()
	defer func() { m.tasks[a.GetTask().GetId()] = a }() // register last, so that a test started here includes the task's devices
	switch {
	case m.Suspect != nil && m.Suspect.Job == a.GetTask().GetJobId():
		if m.current != nil {
			m.current.cancel()
		}
		return nil
	case m.needsTest():
		return m.startTestLocked(m.Suspect.Reason)
	}
	return m.current
}

// RecordTaskExit unregisters a task and schedules a test if the exit was suspicious. a is the
// task's latest assignment from the servers.
func (m *Manager) RecordTaskExit(a *pb.Assignment, e exec.Exit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	task, now := a.GetTask(), time.Now()
	delete(m.tasks, task.GetId())
	if reason := suspiciousExitReason(a, e, now); reason != "" && now.Sub(m.Cleared).Abs() >= retestCooldown {
		m.Suspect = &suspiciousFailure{Reason: reason, Job: task.GetJobId(), Epoch: task.GetEpoch(), At: now}
		m.Log.Info("this host will run a hardware test before it starts tasks of another job", "reason", reason)
		m.saveLocked()
	}
}

// RunTest starts a test, or joins the running test, and returns the result.
func (m *Manager) RunTest(ctx context.Context) (*pb.TestNodeResponse, error) {
	m.mu.Lock()
	t := m.startTestLocked("requested by an operator")
	m.mu.Unlock()
	select {
	case <-t.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if t.result == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the test of node %s was interrupted by a restarting job or by an agent shutdown", m.Node().GetName()).Hint("run the test again")
	}
	return t.result, nil
}

// ClearFailures clears the recorded failures and returns their messages. The best speeds are
// cleared with the failures, because components may have been replaced.
func (m *Manager) ClearFailures() (cleared []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if cleared = m.failureMessages(); len(cleared) > 0 {
		m.findings = newFindings()
		m.saveLocked()
	}
	return cleared
}

// startTestLocked returns the running test, starting a test if there is none. m.mu must be held.
func (m *Manager) startTestLocked(reason string) *testRun {
	if m.current != nil {
		return m.current
	}
	t := &testRun{done: make(chan struct{})}
	if m.closed {
		close(t.done)
		return t
	}
	taskByDevice := map[string]string{}
	for id, a := range m.tasks {
		for _, g := range a.GetAllocation().GetDevices() {
			taskByDevice[g.GetDeviceId()] = id
		}
	}
	var ctx context.Context
	ctx, t.cancel = context.WithTimeout(context.Background(), testTimeout)
	m.current = t
	m.Log.Info("hardware test started", "reason", reason)
	start, idle, clearsSuspicion := time.Now(), len(m.tasks) == 0, m.needsTest()
	m.wg.Go(func() {
		defer close(t.done)
		defer t.cancel()
		parts := m.Checkers.runAll(ctx, m.Node(), taskByDevice, idle)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.current = nil; ctx.Err() != context.Canceled {
			t.result = m.finishTestLocked(parts, idle, clearsSuspicion, start)
		}
	})
	return t
}

// finishTestLocked records and saves the results of a test. If clearsSuspicion is set, m.Suspect is
// cleared. m.mu must be held.
func (m *Manager) finishTestLocked(parts []componentResult, idle, clearsSuspicion bool, start time.Time) *pb.TestNodeResponse {
	if m.lastTest = time.Now(); clearsSuspicion {
		m.Suspect, m.Cleared = nil, m.lastTest
	}
	r := &pb.TestNodeResponse{Parts: m.recordResults(parts, idle), TookMs: m.lastTest.Sub(start).Milliseconds()}
	r.Unfit = m.unfitReason()
	for _, p := range r.Parts {
		m.Log.Info("tested", "part", p.Name, "verdict", p.Verdict, "says", p.Says)
	}
	m.saveLocked()
	return r
}

// saveLocked publishes the node's fitness through SetUnfit and persists the state. m.mu must be
// held.
func (m *Manager) saveLocked() {
	m.SetUnfit(m.unfitReason())
	if err := m.Dir.WriteJSON(stateFile, m.persistedState); err != nil {
		m.Log.Warn("failed to save the hardware test results; they will be lost if the agent restarts", "error", err)
	}
}
