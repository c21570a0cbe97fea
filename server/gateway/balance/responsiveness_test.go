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
		lost, now := 0, startTime
		for i := range 300 {
			r := Request{Now: now, Blocks: prompt, Tokens: 2500}
			to, ok := g.Pick(r)
			if !ok {
				t.Fatalf("Pick() for request %d found no replica, want one with free capacity", i)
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
					t.Fatalf("after request %d, IsUnresponsive(%s) = true for a healthy replica, want false", i, id)
				}
			}
		}
		if lost > 10 {
			t.Errorf("%d of 300 requests went to the hung replica, want at most 10", lost)
		}
	}
}

// TestRecoveredReplicaReceivesRequestsAgain checks that a replica returns to use within the circuit
// breaker's maximum open time.
func TestRecoveredReplicaReceivesRequestsAgain(t *testing.T) {
	g := New(Policy{})
	g.SetReplicas([]Replica{{ID: "a", Concurrency: 1}, {ID: "b", Concurrency: 1}})
	now, recovered := startTime, false
	round := func() (hungReplicaRequests int) { // Each replica that accepts requests gets one.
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
				hungReplicaRequests++
				if !recovered {
					o = Outcome{Elapsed: 2 * time.Second, Unresponsive: true}
				}
			}
			g.RecordOutcome(to.ID, r, o)
		}
		now = now.Add(2 * time.Second)
		return hungReplicaRequests
	}
	for range 20 {
		round()
	}
	if !g.IsUnresponsive("a") || g.IsUnresponsive("b") {
		t.Fatalf("IsUnresponsive() = %v for the hung replica a and %v for the healthy replica b, want true and false", g.IsUnresponsive("a"), g.IsUnresponsive("b"))
	}
	recovered = true
	for range 2 * int(maxOpenDuration/time.Second) {
		round()
	}
	if got := round(); g.IsUnresponsive("a") || got != 1 {
		t.Errorf("after replica a recovered, IsUnresponsive(a) = %v and it received %d requests, want false and 1", g.IsUnresponsive("a"), got)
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
		completeRequest := func(id, other string, at time.Time) {
			g.Pick(Request{Now: at}, other)
			g.RecordOutcome(id, Request{Now: at}, Outcome{Elapsed: usual, FirstToken: usual, Responded: true})
		}
		completeRequest("a", "b", startTime)
		stuck := Request{Now: startTime.Add(usual)}
		for range waiting {
			g.Pick(stuck, "b")
		}
		if g.IsRequestStalled("a", stuck, stuck.Now.Add(helped)) {
			t.Errorf("%d pending requests: IsRequestStalled() = true although no other replica has responded since, want false", waiting)
		}
		completeRequest("b", "a", stuck.Now.Add(1))
		if early, then := g.IsRequestStalled("a", stuck, stuck.Now.Add(helped-1)), g.IsRequestStalled("a", stuck, stuck.Now.Add(helped)); early || !then {
			t.Errorf("%d pending requests: IsRequestStalled() just before %v = %v and at that time = %v, want false and true", waiting, helped, early, then)
		}
	}
}

func TestMayBePrefillingFollowsTheMeasuredRate(t *testing.T) {
	for _, c := range []struct {
		name           string
		measured       string // how a prompt of 900 tokens was answered after one second
		earlier, own   int    // tokens of the pending prompts
		wantPrefilling time.Duration
	}{
		{"no response yet", "", 0, 4000, 400 * time.Second},
		{"after a stream", "stream", 0, 4000, 40 * time.Second},
		{"after a whole response", "whole", 0, 4000, 40 * time.Second},
		{"short prompt behind a long prompt", "stream", 50_000, 10, 500 * time.Second},
		{"short prompt", "stream", 0, 100, time.Second},
	} {
		bl := New(Policy{})
		bl.SetReplicas([]Replica{{ID: "a"}})
		if c.measured != "" {
			r := Request{Now: startTime, Tokens: 900}
			bl.Pick(r)
			if c.measured == "stream" {
				bl.RecordFirstToken("a", r, startTime.Add(time.Second))
			}
			bl.RecordOutcome("a", r, Outcome{Responded: true, FirstToken: time.Second, Elapsed: time.Second})
		}
		bl.Pick(Request{Now: startTime.Add(time.Minute), Tokens: c.earlier})
		r := Request{Now: startTime.Add(2 * time.Minute), Tokens: c.own}
		bl.Pick(r)
		bl.Pick(Request{Now: r.Now.Add(time.Millisecond), Tokens: 1_000_000}) // a later prompt must not extend the wait
		if !bl.MayBePrefilling("a", r, r.Now.Add(c.wantPrefilling*9/10)) {
			t.Errorf("%s: MayBePrefilling() = false before %v, want true", c.name, c.wantPrefilling)
		}
		if bl.MayBePrefilling("a", r, r.Now.Add(c.wantPrefilling*11/10)) {
			t.Errorf("%s: MayBePrefilling() = true after %v, want false", c.name, c.wantPrefilling)
		}
	}
}
