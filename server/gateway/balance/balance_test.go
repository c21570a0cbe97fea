package balance

import (
	"testing"
	"time"
)

var t0 = time.Unix(1_800_000_000, 0)

func group(ids ...string) *Balancer {
	g := New(Policy{PrefixAffinity: true})
	set := make([]Replica, len(ids))
	for i, id := range ids {
		set[i] = Replica{ID: id, Addr: id + ":80", Concurrency: 2}
	}
	g.SetReplicas(set)
	return g
}

func TestBalancerSpreadsRequestsEvenlyUntilReplicasAreFull(t *testing.T) {
	g := group("a", "b", "c")
	for i := range 6 {
		if _, ok := g.Pick(Request{Now: t0}); !ok {
			t.Fatalf("pick %d: nobody had room", i)
		}
	}
	for _, id := range []string{"a", "b", "c"} {
		if n := g.OutstandingRequests(id); n != 2 {
			t.Errorf("%s has %d requests, want 2", id, n)
		}
	}
	if r, ok := g.Pick(Request{Now: t0}); ok {
		t.Errorf("all are full, and %s was picked", r.ID)
	}
	g.RecordOutcome("b", Request{Now: t0}, Outcome{Elapsed: time.Second, Responded: true})
	if r, ok := g.Pick(Request{Now: t0}); !ok || r.ID != "b" {
		t.Errorf("picked %q, want b, which has room", r.ID)
	}
}

func TestBalancerSkipsReplicasAlreadyTriedForRequest(t *testing.T) {
	g := group("a", "b")
	if r, ok := g.Pick(Request{Now: t0}, "a"); !ok || r.ID != "b" {
		t.Errorf("picked %q, want b", r.ID)
	}
	if r, ok := g.Pick(Request{Now: t0}, "a", "b"); ok {
		t.Errorf("both were tried, and %s was picked", r.ID)
	}
}

func TestCircuitBreakerClosesAfterSuccessfulTrialRequest(t *testing.T) {
	g := group("a", "b")
	for range maxConsecutiveFailures {
		if r, ok := g.Pick(Request{Now: t0}, "b"); !ok || r.ID != "a" {
			t.Fatalf("picked %q, want a", r.ID)
		}
		g.RecordOutcome("a", Request{Now: t0}, Outcome{Failed: true})
	}
	for range 2 {
		if r, _ := g.Pick(Request{Now: t0}); r.ID != "b" {
			t.Fatalf("picked %q while the circuit of a is open", r.ID)
		}
	}
	later := Request{Now: t0.Add(minOpenDuration)}
	if r, ok := g.Pick(later); !ok || r.ID != "a" {
		t.Fatalf("picked %q, want a trial of a", r.ID)
	}
	g.RecordOutcome("a", later, Outcome{Elapsed: time.Millisecond, Responded: true})
	for range 2 {
		if r, ok := g.Pick(later); !ok || r.ID != "a" {
			t.Fatalf("picked %q: the trial went well, and a has room", r.ID)
		}
	}
}

func TestRemovedReplicaIsDeletedAfterRequestsFinish(t *testing.T) {
	g := group("a")
	g.Pick(Request{Now: t0})
	g.SetReplicas(nil)
	if _, ok := g.Pick(Request{Now: t0}); ok {
		t.Error("a took a request after it had left")
	}
	if n := g.OutstandingRequests("a"); n != 1 {
		t.Errorf("a has %d requests, want 1", n)
	}
	g.RecordOutcome("a", Request{Now: t0}, Outcome{})
	if len(g.byID) != 0 {
		t.Errorf("%d replicas are remembered, want none", len(g.byID))
	}
}
