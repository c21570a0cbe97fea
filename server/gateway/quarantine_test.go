package gateway

import (
	"testing"
	"time"
)

func TestRequestQuarantineCountsEachCrashOnceUntilExpiry(t *testing.T) {
	var b quarantine
	first := crash{replicaID: "a", at: t0}
	if n := b.blameCrash(7, first); n != 1 || b.isEmpty() {
		t.Errorf("%d deaths, empty %v", n, b.isEmpty())
	}
	if n := b.blameCrash(7, first); n != 1 {
		t.Errorf("the same death counts %d times", n)
	}
	if n := b.crashCount(7, t0.Add(suspectTTL+1)); n != 0 {
		t.Errorf("after its time one death still counts: %d", n)
	}
	second := crash{replicaID: "b", at: t0.Add(2 * suspectTTL)}
	if n := b.blameCrash(7, second); n != 2 {
		t.Errorf("%d deaths, want 2", n)
	}
	for after, pickReq := range map[time.Duration]int{suspectTTL + 1: 2, quarantineTTL + 1: 0} {
		if n := b.crashCount(7, second.at.Add(after)); n != pickReq {
			t.Errorf("%s later %d deaths count, want %d", after, n, pickReq)
		}
	}
	b.recordSuccess(7)
	if n := b.crashCount(7, second.at); n != 0 || !b.isEmpty() {
		t.Errorf("what was answered is still suspected: %d", n)
	}
}

// TestBlamingOneRequestForCrashClearsOtherSuspects checks that once a crash is attributed to one request,
// no other request is blamed for it, even if that request observes the crash later.
func TestBlamingOneRequestForCrashClearsOtherSuspects(t *testing.T) {
	var b quarantine
	first, second := crash{replicaID: "a", at: t0}, crash{replicaID: "b", at: t0.Add(time.Second)}
	for request := range uint64(4) {
		b.blameCrash(request, first)
	}
	b.recordSuccess(0)
	if n := b.crashCount(0, t0); n != 0 {
		t.Errorf("what was answered counts %d deaths", n)
	}
	if n := b.blameCrash(0, second); n != 2 { // The request succeeded on another replica, but a second crash still counts.
		t.Errorf("after its second death %d count", n)
	}
	if b.blameCrash(9, first) != 0 || b.blameCrash(9, second) != 0 {
		t.Error("somebody else is blamed for a death that is explained")
	}
	for request, pickReq := range []int{2, 0, 0, 0} {
		if n := b.crashCount(uint64(request), t0); n != pickReq {
			t.Errorf("request %d: %d deaths, want %d", request, n, pickReq)
		}
	}
	for range successesToClear {
		b.blameCrash(7, crash{replicaID: "c", at: t0})
		b.recordSuccess(7)
	}
	if n := b.blameCrash(7, crash{replicaID: "d", at: t0}); n != 1 {
		t.Errorf("what is answered all the time counts %d deaths", n)
	}
}
