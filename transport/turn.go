package transport

import (
	"runtime"
	"sync"
)

// turn lets handshakes begin as fast as the process has time for them. Go runs its goroutines one after the other, without
// priorities: behind the handshakes of all agents that have lost their leader, Raft's heartbeats would wait until the next one is lost too.
type turn struct{ mu sync.Mutex }

// wait returns when those before have begun, and everything else that could run has run once since.
func (t *turn) wait() {
	t.mu.Lock()
	defer t.mu.Unlock()
	runtime.Gosched()
}
