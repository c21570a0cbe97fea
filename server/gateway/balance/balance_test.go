package balance

import (
	"testing"
	"time"
)

var startTime = time.Unix(1_800_000_000, 0)

func newTestBalancer(ids ...string) *Balancer {
	g := New(Policy{PrefixAffinity: true})
	set := make([]Replica, len(ids))
	for i, id := range ids {
		set[i] = Replica{ID: id, Concurrency: 2}
	}
	g.SetReplicas(set)
	return g
}

func TestBalancerSpreadsRequestsEvenlyUntilReplicasAreFull(t *testing.T) {
	g := newTestBalancer("a", "b", "c")
	for i := range 6 {
		if _, ok := g.Pick(Request{Now: startTime}); !ok {
			t.Fatalf("Pick() for request %d found no replica, want one with free capacity", i)
		}
	}
	for _, id := range []string{"a", "b", "c"} {
		if n := g.OutstandingRequests(id); n != 2 {
			t.Errorf("OutstandingRequests(%s) = %d, want 2", id, n)
		}
	}
	if r, ok := g.Pick(Request{Now: startTime}); ok {
		t.Errorf("Pick() with all replicas full = %s, want no replica", r.ID)
	}
	g.RecordOutcome("b", Request{Now: startTime}, Outcome{Elapsed: time.Second, Responded: true})
	if r, ok := g.Pick(Request{Now: startTime}); !ok || r.ID != "b" {
		t.Errorf("Pick() = %q, want b, which has free capacity", r.ID)
	}
}

func TestBalancerSkipsReplicasAlreadyTriedForRequest(t *testing.T) {
	g := newTestBalancer("a", "b")
	if r, ok := g.Pick(Request{Now: startTime}, "a"); !ok || r.ID != "b" {
		t.Errorf("Pick() after trying a = %q, want b", r.ID)
	}
	if r, ok := g.Pick(Request{Now: startTime}, "a", "b"); ok {
		t.Errorf("Pick() after trying both replicas = %s, want no replica", r.ID)
	}
}

func TestCircuitBreakerClosesAfterSuccessfulTrialRequest(t *testing.T) {
	g := newTestBalancer("a", "b")
	for range maxConsecutiveFailures {
		if r, ok := g.Pick(Request{Now: startTime}, "b"); !ok || r.ID != "a" {
			t.Fatalf("Pick() after trying b = %q, want a", r.ID)
		}
		g.RecordOutcome("a", Request{Now: startTime}, Outcome{Failed: true})
	}
	for range 2 {
		if r, _ := g.Pick(Request{Now: startTime}); r.ID != "b" {
			t.Fatalf("Pick() while the circuit of a is open = %q, want b", r.ID)
		}
	}
	later := Request{Now: startTime.Add(minOpenDuration)}
	if r, ok := g.Pick(later); !ok || r.ID != "a" {
		t.Fatalf("Pick() after the open period = %q, want a trial request to a", r.ID)
	}
	g.RecordOutcome("a", later, Outcome{Elapsed: time.Millisecond, Responded: true})
	for range 2 {
		if r, ok := g.Pick(later); !ok || r.ID != "a" {
			t.Fatalf("Pick() after a successful trial request = %q, want a", r.ID)
		}
	}
}

func TestRemovedReplicaIsDeletedAfterRequestsFinish(t *testing.T) {
	g := newTestBalancer("a")
	g.Pick(Request{Now: startTime})
	g.SetReplicas(nil)
	if _, ok := g.Pick(Request{Now: startTime}); ok {
		t.Error("Pick() chose a removed replica, want no replica")
	}
	if n := g.OutstandingRequests("a"); n != 1 {
		t.Errorf("OutstandingRequests(a) after its removal = %d, want 1", n)
	}
	g.RecordOutcome("a", Request{Now: startTime}, Outcome{})
	if len(g.byID) != 0 {
		t.Errorf("the balancer tracks %d replicas after the last request finished, want 0", len(g.byID))
	}
}
