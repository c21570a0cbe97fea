package exec

import (
	"runtime"
	"sync"
	"time"
)

const (
	startSlotsPerCPU = 8
	startSlotTimeout = 2 * time.Second // a start that takes longer is not waiting for CPU, so the slot is freed
)

// startLimiter limits the number of tasks that have been handed to a shim but have not started yet.
// An agent can start shims faster than a busy host can run them. Without the limit, thousands of
// short tasks would each get a new shim and all would run slowly. It is safe for concurrent use.
type startLimiter chan struct{}

// newStartLimiter returns a limiter with startSlotsPerCPU slots for each CPU.
func newStartLimiter() startLimiter { return make(startLimiter, startSlotsPerCPU*runtime.NumCPU()) }

// Acquire waits for a slot, in FIFO order. The slot is released when done is first called, or after
// startSlotTimeout.
func (l startLimiter) Acquire() (done func()) {
	l <- struct{}{}
	release := sync.OnceFunc(func() { <-l })
	timer := time.AfterFunc(startSlotTimeout, release)
	return func() {
		timer.Stop()
		release()
	}
}
