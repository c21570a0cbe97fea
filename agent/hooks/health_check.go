package hooks

import (
	"context"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// runHealthChecks runs the health check immediately and then at each interval. A failed check is
// repeated sooner, so that a short problem causes a short drain.
func (m *Manager) runHealthChecks(ctx context.Context) {
	for failed := 0; ; {
		delay := m.HealthInterval
		if m.CheckHealth(ctx) {
			failed = 0
		} else {
			delay = backoff.Delay(min(minRetryDelay, delay), delay, failed)
			failed++
		}
		select {
		case <-ctx.Done():
			return
		case <-m.checkSoon:
		case <-time.After(delay):
		}
	}
}

// CheckHealth runs the health check, records the result, and reports whether the check passed. A node
// without a health check passes. Only one check runs at a time.
func (m *Manager) CheckHealth(ctx context.Context) bool {
	if m.HealthCheck == "" {
		return true
	}
	select {
	case <-ctx.Done():
		return false
	case m.checking <- struct{}{}:
		defer func() { <-m.checking }()
	}
	err := m.run(ctx, pb.Hook_HOOK_HEALTH_CHECK, m.HealthCheck, m.HealthTimeout, nil)
	if ctx.Err() != nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f := m.failures
	if f.Health = ""; err != nil {
		f.Health = err.Error()
	}
	m.setFailures(f)
	return err == nil
}
