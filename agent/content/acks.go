package content

import (
	"context"
	"sync"

	"llmos/agent/checkpoint"
)

// ackTracker tracks which checkpoint reports the servers have acknowledged. It is safe for
// concurrent use.
type ackTracker struct {
	mu    sync.Mutex
	byKey map[checkpoint.Key]*reportAck // has an entry for each stored checkpoint that was reported
}

// reportAck is the outcome of one report. A waiter holds the reportAck directly, so it sees the
// outcome even if the servers have already moved the content off this node.
type reportAck struct {
	done chan struct{} // closed when the report is acknowledged or the content is lost
	lost bool          // the content was lost before it was acknowledged; read only after done is closed

	// A holdings list arrived after the acknowledgment; guarded by ackTracker.mu.
	coveredByHoldings bool
	// The servers have no record of the content; guarded by ackTracker.mu.
	unknown bool
}

func (a *reportAck) isResolved() bool {
	select {
	case <-a.done:
		return true
	default:
		return false
	}
}

// expectAck returns the pending reportAck for key, creating it if necessary.
func (t *ackTracker) expectAck(key checkpoint.Key) *reportAck {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.byKey[key]
	if a == nil || a.isResolved() {
		a = &reportAck{done: make(chan struct{})}
		t.byKey[key] = a
	}
	return a
}

// markAcked records that the servers have committed key, whether or not this node reported it.
func (t *ackTracker) markAcked(key checkpoint.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKey[key] == nil {
		t.byKey[key] = &reportAck{done: make(chan struct{})}
	}
	if a := t.byKey[key]; !a.isResolved() {
		close(a.done)
	}
}

// markUnknown records that the servers have no record of key. It must precede markAcked.
func (t *ackTracker) markUnknown(key checkpoint.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.byKey[key]; a != nil {
		a.unknown = true
	}
}

// isUnknown reports whether the servers have rejected the report with the outcome a.
func (t *ackTracker) isUnknown(a *reportAck) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return a.unknown
}

// evidence returns what the servers have answered about key.
func (t *ackTracker) evidence(key checkpoint.Key) Evidence {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.byKey[key]
	return Evidence{Answered: a != nil && a.coveredByHoldings, Unknown: a != nil && a.unknown}
}

// markLost records that the content for key is gone and wakes any waiters.
func (t *ackTracker) markLost(key checkpoint.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.byKey[key]; a != nil && !a.isResolved() {
		a.lost = true
		close(a.done)
	}
	delete(t.byKey, key)
}

// markCoveredByHoldings records the arrival of a holdings list. The list is authoritative only for
// reports that were acknowledged before it arrived.
func (t *ackTracker) markCoveredByHoldings() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range t.byKey {
		a.coveredByHoldings = a.isResolved()
	}
}

// releaseIfCovered reports whether the latest holdings list is authoritative for key, so that the
// content can be dropped if the list omits it. If so, it also deletes the entry unless needed is
// true.
func (t *ackTracker) releaseIfCovered(key checkpoint.Key, needed bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.byKey[key]
	if a == nil || !a.coveredByHoldings {
		return false
	}
	if !needed {
		delete(t.byKey, key)
	}
	return true
}

// isAcked reports whether the servers have acknowledged key.
func (t *ackTracker) isAcked(key checkpoint.Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.byKey[key]
	return a != nil && a.isResolved()
}

// wait blocks until the report for key is resolved or ctx is canceled. It returns immediately if
// key is not tracked.
func (t *ackTracker) wait(ctx context.Context, key checkpoint.Key) {
	t.mu.Lock()
	a := t.byKey[key]
	t.mu.Unlock()
	if a != nil {
		a.wait(ctx)
	}
}

// wait blocks until the report is resolved and reports whether it was acknowledged. It returns
// false if ctx is canceled first.
func (a *reportAck) wait(ctx context.Context) bool {
	select {
	case <-a.done:
		return !a.lost
	case <-ctx.Done():
		return false
	}
}
