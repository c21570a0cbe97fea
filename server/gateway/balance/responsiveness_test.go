package balance

import (
	"testing"
	"time"
)

// TestUnresponsiveReplicaIsExcluded checks that the balancer detects a hung replica only from
// clients that time out after one second. Healthy replicas also have some timeouts, and must stay
// in use.
func TestUnresponsiveReplicaIsExcluded(t *testing.T) {
	for _, duration := range []int{0, 5} { // If nonzero, every nth request times out on any replica.
		g := New(Policy{PrefixAffinity: true})
		g.SetReplicas([]Replica{{ID: "mute"}, {ID: "a"}, {ID: "b"}})
		prompt := HashPromptBlocks(make([]byte, 40*blockBytes))
		lost, now := 0, t0
		for i := range 300 {
			r := Request{Now: now, Blocks: prompt, Tokens: 2500}
			to, ok := g.Pick(r)
			if !ok {
				t.Fatalf("request %d: nobody has room", i)
			}
			o := Outcome{Elapsed: 100 * time.Millisecond, FirstToken: 100 * time.Millisecond, Responded: true}
			if to.ID == "mute" || duration > 0 && i%duration == 0 {
				o = Outcome{Elapsed: time.Second, Unresponsive: true}
			}
			if to.ID == "mute" {
				lost++
			}
			g.RecordOutcome(to.ID, r, o)
			now = now.Add(o.Elapsed)
			for _, id := range []string{"a", "b"} {
				if g.IsUnresponsive(id) {
					t.Fatalf("after request %d %s is left out, which works", i, id)
				}
			}
		}
		if lost > 10 {
			t.Errorf("%d of 300 requests went to the replica that never answers", lost)
		}
	}
}

// TestRecoveredReplicaReceivesRequestsAgain checks that a replica returns to use within the circuit
// breaker's maximum open time.
func TestRecoveredReplicaReceivesRequestsAgain(t *testing.T) {
	g := New(Policy{})
	g.SetReplicas([]Replica{{ID: "a", Concurrency: 1}, {ID: "b", Concurrency: 1}})
	now, well := t0, false
	round := func() (muteGot int) { // Each replica that accepts requests gets one.
		var given []Replica
		r := Request{Now: now, Tokens: 10}
		for range 2 {
			if to, ok := g.Pick(r); ok {
				given = append(given, to)
			}
		}
		for _, to := range given {
			o := Outcome{Elapsed: time.Second, FirstToken: time.Second, Responded: true}
			if to.ID == "a" {
				muteGot++
				if !well {
					o = Outcome{Elapsed: 2 * time.Second, Unresponsive: true}
				}
			}
			g.RecordOutcome(to.ID, r, o)
		}
		now = now.Add(2 * time.Second)
		return muteGot
	}
	for range 20 {
		round()
	}
	if !g.IsUnresponsive("a") || g.IsUnresponsive("b") {
		t.Fatalf("a is left out: %v, b: %v", g.IsUnresponsive("a"), g.IsUnresponsive("b"))
	}
	well = true
	for range 2 * int(maxOpenDuration/time.Second) {
		round()
	}
	if got := round(); g.IsUnresponsive("a") || got != 1 {
		t.Errorf("a answers again, and is left out: %v", g.IsUnresponsive("a"))
	}
}

// TestHangDetectionTakesLongerWithFewRequests checks that a replica with only one or two pending
// requests is still detected as unresponsive, after a longer wait. Such low counts are normal when
// there are many gateways.
func TestHangDetectionTakesLongerWithFewRequests(t *testing.T) {
	const usual = time.Second
	for waiting, helped := range map[int]time.Duration{1: 3 * usual, 2: 3 * usual / 2} {
		g := New(Policy{})
		g.SetReplicas([]Replica{{ID: "a"}, {ID: "b"}})
		answer := func(id, other string, at time.Time) {
			g.Pick(Request{Now: at}, other)
			g.RecordOutcome(id, Request{Now: at}, Outcome{Elapsed: usual, FirstToken: usual, Responded: true})
		}
		answer("a", "b", t0)
		stuck := Request{Now: t0.Add(usual)}
		for range waiting {
			g.Pick(stuck, "b")
		}
		if g.IsRequestStalled("a", stuck, stuck.Now.Add(helped)) {
			t.Errorf("%d wait: it is mute although no other one has answered since", waiting)
		}
		answer("b", "a", stuck.Now.Add(1))
		if early, then := g.IsRequestStalled("a", stuck, stuck.Now.Add(helped-1)), g.IsRequestStalled("a", stuck, stuck.Now.Add(helped)); early || !then {
			t.Errorf("%d wait: mute before %v: %v, and then: %v", waiting, helped, early, then)
		}
	}
}
