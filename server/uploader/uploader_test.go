package uploader

import (
	"context"
	"testing"
	"time"
)

func TestUnreachableStoreDoesNotDelayItsReplacement(t *testing.T) {
	now := time.Unix(1, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	p := &progress{location: "silent", cancel: cancel}
	if ready := p.readyFor("silent", now); ready || ctx.Err() != nil {
		t.Errorf("readyFor(silent) returned %v and left the upload with the error %v, want false and nil", ready, ctx.Err())
	}
	if ready := p.readyFor("healthy", now); ready || ctx.Err() == nil {
		t.Errorf("readyFor(healthy) returned %v and left the upload with the error %v, want false and a cancellation", ready, ctx.Err())
	}

	p = &progress{location: "silent", failures: 9, retryAt: now.Add(maxRetryDelay)}
	if p.readyFor("silent", now) {
		t.Error("readyFor(silent) returned true during the backoff, want false")
	}
	if !p.readyFor("healthy", now) {
		t.Error("readyFor(healthy) returned false during the backoff of another store, want true")
	}
}
