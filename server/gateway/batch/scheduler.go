package batch

import (
	"context"
	"sync"
)

// maxConcurrentBatches limits how many batches run at the same time. Each running batch belongs to
// a different API key.
const maxConcurrentBatches = 8

// batchScheduler limits which batches run. Each owner runs one batch at a time, oldest first.
type batchScheduler struct {
	mu           sync.Mutex
	pending      map[string]string // owner of each waiting batch, by batch ID
	activeOwners map[string]bool   // owners with a running batch
	changed      chan struct{}     // closed and replaced when a batch stops running or waiting
}

func newBatchScheduler() batchScheduler {
	return batchScheduler{pending: map[string]string{}, activeOwners: map[string]bool{}, changed: make(chan struct{})}
}

// acquire waits until the batch may run. It returns false if ctx ends first.
func (s *batchScheduler) acquire(ctx context.Context, batch, owner string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[batch] = owner
	defer func() { delete(s.pending, batch); s.wakeWaiters() }()
	for ctx.Err() == nil {
		if !s.activeOwners[owner] && len(s.activeOwners) < maxConcurrentBatches && s.isOldestPending(batch, owner) {
			s.activeOwners[owner] = true
			return true
		}
		passed := s.changed
		s.mu.Unlock()
		select {
		case <-passed:
		case <-ctx.Done():
		}
		s.mu.Lock()
	}
	return false
}

func (s *batchScheduler) isOldestPending(batch, owner string) bool {
	for other, of := range s.pending {
		if of == owner && other < batch { // IDs sort by creation time
			return false
		}
	}
	return true
}

func (s *batchScheduler) release(owner string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.activeOwners, owner)
	s.wakeWaiters()
}

// wakeWaiters makes all waiting acquire calls recheck their condition. s.mu must be held.
func (s *batchScheduler) wakeWaiters() {
	close(s.changed)
	s.changed = make(chan struct{})
}
