package interactive

import (
	"fmt"
	"sync"
	"time"

	"llmos/proto/util/humanize"
)

// These constants set how long before an idle timeout a warning appears on the task's terminals.
const (
	idleWarningDivisor = 10 // warn when 1/10 of the timeout remains
	// Lower bound, because timeouts are only checked periodically.
	minIdleWarningLead = 10 * time.Second
	maxIdleWarningLead = 5 * time.Minute
)

// IdleTracker records when each task was last active, through exec sessions, forwarded connections
// or its own load. Idle time is measured from the agent's start at the earliest.
type IdleTracker struct {
	now  func() time.Time
	warn func(taskID, text string) // shows a notice on the task's terminals; may be nil
	// Sets the exit reason shown on the task's terminals; may be nil.
	setExitReason func(taskID, reason string)

	mu         sync.Mutex
	lastActive map[string]time.Time // by task ID
	warned     map[string]time.Time // lastActive value at the time of the last warning, by task ID
}

// NewIdleTracker returns an IdleTracker that reads the time from now.
func NewIdleTracker(now func() time.Time) *IdleTracker {
	return &IdleTracker{now: now, lastActive: map[string]time.Time{}, warned: map[string]time.Time{}}
}

// MarkActive records that the task is active now.
func (t *IdleTracker) MarkActive(taskID string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastActive[taskID] = t.now()
}

// CheckIdleTimeouts returns the tasks that have been idle for longer than their limits, with the
// reason for ending each. A limit of 0 means no limit. It warns tasks that are close to their limit
// and stops tracking tasks that are not in limits.
func (t *IdleTracker) CheckIdleTimeouts(limits map[string]time.Duration) map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	expired, last, warned := map[string]string{}, make(map[string]time.Time, len(limits)), map[string]time.Time{}
	for id, limit := range limits {
		at, known := t.lastActive[id]
		if !known {
			at = now
		}
		last[id] = at
		idle, left := now.Sub(at), at.Add(limit).Sub(now)
		switch {
		case limit <= 0:
		case left < 0:
			expired[id] = fmt.Sprintf("idle timeout: no user activity and no running command for %s", humanize.Duration(limit))
			if t.setExitReason != nil {
				t.setExitReason(id, expired[id])
			}
		case left <= min(max(limit/idleWarningDivisor, minIdleWarningLead), maxIdleWarningLead, limit/2):
			if !t.warned[id].Equal(at) && t.warn != nil {
				t.warn(id, fmt.Sprintf("llmos: this session has been idle for %s and will be stopped in %s. Press any key to keep it running.",
					humanize.Duration(idle.Round(time.Second)), humanize.Duration(left.Round(time.Second))))
			}
			warned[id] = at
		}
	}
	t.lastActive, t.warned = last, warned
	return expired
}
