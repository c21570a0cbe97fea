package gateway

import (
	"testing"
	"time"
)

func TestRequestQuarantineCountsEachCrashOnceUntilExpiry(t *testing.T) {
	var b quarantine
	first := crash{replicaID: "a", at: t0}
	if n := b.blameCrash(7, first); n != 1 || b.isEmpty() {
		t.Errorf("blameCrash() = %d and isEmpty() = %v after the first crash, want 1 and false", n, b.isEmpty())
	}
	if n := b.blameCrash(7, first); n != 1 {
		t.Errorf("blameCrash() with the same crash again = %d, want 1", n)
	}
	if n := b.crashCount(7, t0.Add(suspectTTL+1)); n != 0 {
		t.Errorf("crashCount() after suspectTTL = %d, want 0", n)
	}
	second := crash{replicaID: "b", at: t0.Add(2 * suspectTTL)}
	if n := b.blameCrash(7, second); n != 2 {
		t.Errorf("blameCrash() with a second crash = %d, want 2", n)
	}
	for after, want := range map[time.Duration]int{suspectTTL + 1: 2, quarantineTTL + 1: 0} {
		if n := b.crashCount(7, second.at.Add(after)); n != want {
			t.Errorf("crashCount() %s after the second crash = %d, want %d", after, n, want)
		}
	}
	b.recordSuccess(7)
	if n := b.crashCount(7, second.at); n != 0 || !b.isEmpty() {
		t.Errorf("crashCount() after the request succeeded = %d, want 0 and an empty quarantine", n)
	}
}

// TestBlamingOneRequestForCrashClearsOtherSuspects checks that once a crash is attributed to one
// request, no other request is blamed for it, even if that request observes the crash later.
func TestBlamingOneRequestForCrashClearsOtherSuspects(t *testing.T) {
	var b quarantine
	first, second := crash{replicaID: "a", at: t0}, crash{replicaID: "b", at: t0.Add(time.Second)}
	for request := range uint64(4) {
		b.blameCrash(request, first)
	}
	b.recordSuccess(0)
	if n := b.crashCount(0, t0); n != 0 {
		t.Errorf("crashCount() after recordSuccess() = %d, want 0", n)
	}
	if n := b.blameCrash(0, second); n != 2 { // The request succeeded on another replica, but a second crash still counts.
		t.Errorf("blameCrash() with a second crash after a success = %d, want 2", n)
	}
	if b.blameCrash(9, first) != 0 || b.blameCrash(9, second) != 0 {
		t.Error("blameCrash() counted a crash that is already blamed on another request, want 0")
	}
	for request, want := range []int{2, 0, 0, 0} {
		if n := b.crashCount(uint64(request), t0); n != want {
			t.Errorf("crashCount() for request %d = %d, want %d", request, n, want)
		}
	}
	for range successesToClear {
		b.blameCrash(7, crash{replicaID: "c", at: t0})
		b.recordSuccess(7)
	}
	if n := b.blameCrash(7, crash{replicaID: "d", at: t0}); n != 1 {
		t.Errorf("blameCrash() for a request that succeeded repeatedly = %d, want 1", n)
	}
}
