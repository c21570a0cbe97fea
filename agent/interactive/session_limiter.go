package interactive

import "sync"

// sessionLimiter limits open sessions per node and per task, so that one task cannot use all of the
// node's slots.
type sessionLimiter struct {
	nodeLimit, taskLimit int

	mu           sync.Mutex
	active       int
	activeByTask map[string]int
}

// acquire reserves a slot and returns 0. If no slot is free, it returns the limit that was reached.
func (l *sessionLimiter) acquire(taskID string) (limit int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.activeByTask[taskID] >= l.taskLimit:
		return l.taskLimit
	case l.active >= l.nodeLimit:
		return l.nodeLimit
	case l.activeByTask == nil:
		l.activeByTask = map[string]int{}
	}
	l.active++
	l.activeByTask[taskID]++
	return 0
}

func (l *sessionLimiter) release(taskID string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active--
	if l.activeByTask[taskID]--; l.activeByTask[taskID] == 0 {
		delete(l.activeByTask, taskID)
	}
}
