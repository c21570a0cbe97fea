package transport

import (
	"runtime"
	"sync"
)

// messagesPerYield is the number of messages to or from agents between two yields to other
// goroutines.
const messagesPerYield = 16

// loadLimiter paces bursts of work by periodically yielding to the Go scheduler while holding a
// lock.
//
// The scheduler has no priorities, so a burst can delay Raft heartbeats long enough to lose
// leadership. One such burst is the TLS handshakes of all agents after a leader change. Another is
// thousands of sessions that allocate during a garbage collection, because each must first assist
// with marking.
type loadLimiter struct {
	mu         sync.Mutex
	sinceYield int // calls since the last yield
}

// yieldEvery waits for earlier callers to pass. On every nth call, it also lets other runnable
// goroutines run before any caller proceeds.
func (l *loadLimiter) yieldEvery(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sinceYield++; l.sinceYield >= n {
		l.sinceYield = 0
		runtime.Gosched()
	}
}

// ThrottleAgentSend paces messages to agents. Call it before each send when serving many agents.
// Reads from agent connections are paced automatically.
func (p *Port) ThrottleAgentSend() { p.messageLimiter.yieldEvery(messagesPerYield) }
