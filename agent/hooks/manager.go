package hooks

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// Backoff after a failed prolog or epilog. A failed health check starts with the same delay.
const (
	minRetryDelay = 10 * time.Second
	maxRetryDelay = 10 * time.Minute
)

const dirName = "hooks" // subdirectory of the data directory

// Options holds the settings and dependencies of a Manager.
type Options struct {
	Config
	NodeID, NodeName string
	DataDir          *datadir.Dir
	// IsJournaled reports whether the agent adopts the task, and therefore calls RunEpilog for it.
	IsJournaled func(taskID string) bool
	// Report receives the node's failures after each change. It must not call the Manager.
	Report func([]*pb.HookFailure)
	Log    *slog.Logger
}

// Manager runs a node's hooks and tracks their failures. It is safe for concurrent use. A nil Manager
// runs no prolog or epilog.
type Manager struct {
	Options
	dir        string
	unkillable sync.Map      // PID of a killed process that has not exited, by pb.Hook
	checking   chan struct{} // holds a value while the health check runs
	checkSoon  chan struct{} // wakes runHealthChecks
	retrySoon  chan struct{} // wakes runRetries

	mu       sync.Mutex
	failures failures
	epilogs  map[string]*pendingEpilog // by name
	expected map[string]string         // attempt of each announced task that no epilog follows yet
	reported []*pb.HookFailure
}

// New returns a manager with the state that the previous agent process stored. It reports a stored
// failure before it returns, so that a restart of the agent does not end the node's drain.
func New(o Options) *Manager {
	o.Timeout, o.HealthTimeout = cmp.Or(o.Timeout, DefaultTimeout), cmp.Or(o.HealthTimeout, DefaultHealthTimeout)
	o.HealthInterval = cmp.Or(o.HealthInterval, DefaultHealthInterval)
	m := &Manager{Options: o, dir: o.DataDir.Path(dirName), epilogs: map[string]*pendingEpilog{}, expected: map[string]string{},
		checking: make(chan struct{}, 1), checkSoon: make(chan struct{}, 1), retrySoon: make(chan struct{}, 1)}
	if o.Prolog+o.Epilog+o.HealthCheck+o.Reboot != "" {
		if err := os.MkdirAll(m.dir, 0o700); err != nil {
			o.Log.Warn("failed to create the directory for the state of the hooks", "error", err)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	entries, _ := os.ReadDir(m.dir) // a node without hooks has no directory
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), runningPrefix) {
			killAbandoned(filepath.Join(m.dir, e.Name()))
		} else if id, ok := strings.CutSuffix(e.Name(), epilogSuffix); ok {
			m.loadEpilog(id)
		}
	}
	m.loadFailures()
	return m
}

// Run runs the health checks and the retries of failed hooks until ctx is canceled.
func (m *Manager) Run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	if m.HealthCheck != "" {
		work.Go(func() { m.runHealthChecks(ctx) })
	}
	m.runRetries(ctx)
}

// ClearFailures forgets the failed prolog and epilogs after an operator's repair, and returns their
// messages. A failed health check is not cleared, but runs again immediately.
func (m *Manager) ClearFailures() (cleared []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.failures.Prologs {
		cleared = append(cleared, p.Message)
	}
	for _, id := range m.failedEpilogs() {
		cleared = append(cleared, m.epilogs[id].Failure)
		m.removeEpilog(id)
	}
	m.setFailures(failures{Health: m.failures.Health})
	wake(m.checkSoon)
	return slices.Compact(cleared)
}

// RunReboot runs the reboot program, which must be configured.
func (m *Manager) RunReboot(ctx context.Context) error {
	// The shutdown that the program starts can end the agent and the program.
	err := m.run(ctx, pb.Hook_HOOK_REBOOT, m.Reboot, m.Timeout, nil)
	if errors.Is(err, errTerminated) {
		return nil
	}
	return err
}

// Failure returns the node's current failure, or nil.
func (m *Manager) Failure() *pb.HookFailure {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Summary(m.reported)
}

func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
