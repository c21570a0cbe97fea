package balance

import (
	"testing"
	"time"
)

// TestReplicaCountsAsResponsiveOnlyAfterItResponds counts the replicas that respond. It also checks
// that a retried request is not used as the trial request for a replica that may be down.
func TestReplicaCountsAsResponsiveOnlyAfterItResponds(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	g := New(Policy{})
	g.SetReplicas([]Replica{{ID: "a"}, {ID: "b"}, {ID: "c"}})
	if n := g.CountResponsive(now.Add(2 * time.Second)); n != 3 {
		t.Errorf("CountResponsive() before any request = %d, want 3", n)
	}
	given := map[string]Request{}
	for i := range 3 {
		r := Request{Now: now.Add(time.Duration(i))}
		to, _ := g.Pick(r)
		given[to.ID] = r
	}
	if n := g.CountResponsive(now.Add(2 * time.Second)); n != 0 || len(given) != 3 {
		t.Errorf("CountResponsive() before any response = %d with requests on %d replicas, want 0 and 3", n, len(given))
	}
	g.RecordOutcome("a", given["a"], Outcome{Elapsed: time.Second, FirstToken: time.Second, Responded: true})
	g.RecordOutcome("b", given["b"], Outcome{Elapsed: time.Second, Failed: true, Exited: true})
	if n := g.CountResponsive(now.Add(2 * time.Second)); n != 1 {
		t.Errorf("CountResponsive() after one response and one failure = %d, want 1", n)
	}
	if n := g.CountResponsive(now.Add(time.Second / 2)); n != 2 {
		t.Errorf("CountResponsive() before the first response of a new replica is overdue = %d, want 2", n)
	}
	later := now.Add(time.Hour) // By this time, the replica that exited is eligible for a trial.
	for range 8 {
		if to, ok := g.Pick(Request{Now: later, IsRetry: true}); !ok || to.ID == "b" {
			t.Fatalf("Pick() for a retry = %v, want a replica other than the exited replica b", to)
		}
	}
}

// TestRequestWaitsForBusyReplicaRatherThanUseFailingOne checks that a request waits if the only
// healthy replica is full. A request that is stuck on an unresponsive replica is reassigned without
// waiting.
func TestRequestWaitsForBusyReplicaRatherThanUseFailingOne(t *testing.T) {
	r := Request{Now: time.Unix(1_800_000_000, 0)}
	g := New(Policy{})
	g.SetReplicas([]Replica{{ID: "fails", Concurrency: 1}, {ID: "works", Concurrency: 1}})
	g.Pick(r, "works")
	g.RecordOutcome("fails", r, Outcome{Failed: true, Exited: true})
	g.Pick(r)
	if to, ok := g.Pick(r); ok {
		t.Errorf("Pick() while the only healthy replica is full = %s, want no replica", to.ID)
	}
	if to, _ := g.Pick(Request{Now: r.Now, IsRetry: true, Stalled: true}); to.ID != "works" {
		t.Errorf("Pick() for a stalled request = %q, want \"works\"", to.ID)
	}
	if to, _ := g.Pick(r, "works"); to.ID != "fails" {
		t.Errorf("Pick() after trying the healthy replica = %q, want \"fails\"", to.ID)
	}
}

// TestRecencyCutoffSelectsNewestQuarterOfRequests checks the cutoff time that selects the newest
// quarter of a replica's requests, or more if they arrived recently.
func TestRecencyCutoffSelectsNewestQuarterOfRequests(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	g := New(Policy{})
	g.SetReplicas([]Replica{{ID: "a"}})
	g.RecordOutcome("a", Request{Now: now}, Outcome{})
	r := Request{Now: now}
	g.Pick(r)
	g.RecordOutcome("a", r, Outcome{Elapsed: time.Second, Responded: true})
	for i := range 40 {
		g.Pick(Request{Now: now.Add(time.Duration(i) * time.Second)})
	}
	for after, want := range map[int]int{39: 30, 35: 30, 0: 30} { // Keys and values are in seconds.
		if at := g.RecentRequestsSince("a", now.Add(time.Duration(after)*time.Second)); !at.Equal(now.Add(time.Duration(want) * time.Second)) {
			t.Errorf("RecentRequestsSince() at %d s = %v, want %d s", after, at.Sub(now), want)
		}
	}
	g.SetReplicas([]Replica{{ID: "b"}})
	for i := range 6 {
		g.Pick(Request{Now: now.Add(time.Duration(i) * time.Second)})
		g.byID["b"].circuit.hasSucceeded = true
	}
	if at := g.RecentRequestsSince("b", now.Add(2*time.Second)); !at.Equal(now.Add(2 * time.Second)) {
		t.Errorf("RecentRequestsSince() for a replica with 6 requests = %v, want 2s", at.Sub(now))
	}
	if at := g.RecentRequestsSince("nobody", now); !at.IsZero() {
		t.Errorf("RecentRequestsSince() for an unknown replica = %v, want the zero time", at)
	}
}
