// Package raftlock lets only one test binary at a time run a cluster of several servers.
//
// Raft elections use real timeouts. When several such clusters share a few cores, leaders miss
// heartbeats, and tests fail because of elections that they did not cause.
package raftlock

import (
	"os"
	"sync"
	"testing"

	"github.com/gofrs/flock"
)

// The tests of one binary share the lock, so parallel and nested tests do not deadlock.
var (
	mu      sync.Mutex
	holders int
	// The lock is on the temporary directory itself, which every user can open.
	lock = flock.New(os.TempDir(), flock.SetFlag(os.O_RDONLY))
)

// Acquire blocks until no other test binary holds the lock, and holds the lock until the test and
// its later cleanups end. Call Acquire before starting any timeout.
func Acquire(t testing.TB) {
	t.Helper()
	mu.Lock()
	defer mu.Unlock()
	if err := lock.Lock(); err != nil {
		t.Fatalf("lock %s: %v", lock.Path(), err)
	}
	holders++
	t.Cleanup(func() {
		if err := release(); err != nil {
			t.Errorf("unlock %s: %v", lock.Path(), err)
		}
	})
}

func release() error {
	mu.Lock()
	defer mu.Unlock()
	holders--
	if holders > 0 {
		return nil
	}
	return lock.Unlock()
}
