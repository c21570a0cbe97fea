package balance

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// newWarmBalancer returns a balancer with n replicas that have each responded once.
func newWarmBalancer(n int, seed uint64) *Balancer {
	g := New(Policy{PrefixAffinity: true, Seed: seed})
	set := make([]Replica, n)
	for i := range set {
		set[i] = Replica{ID: fmt.Sprintf("r%d", i)}
	}
	g.SetReplicas(set)
	for _, m := range g.members {
		m.circuit.hasSucceeded = true
	}
	return g
}

// randomPrompt returns a pseudorandom prompt of the given length that is unique to seed.
func randomPrompt(seed uint64, length int) []byte {
	rng := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), 1})
	out := make([]byte, length)
	_, _ = rng.Read(out)
	return out
}

func newRequest(now time.Time, prompt []byte) Request {
	return Request{Now: now, Blocks: HashPromptBlocks(prompt), Tokens: len(prompt) / 4}
}

// pickReplicaAndCompleteRequest picks a replica for r, completes the request immediately, and returns the
// replica's ID.
func pickReplicaAndCompleteRequest(t *testing.T, g *Balancer, r Request) (replicaID string) {
	t.Helper()
	chosen, ok := g.Pick(r)
	if !ok {
		t.Fatal("Pick() found no replica, want one with free capacity")
	}
	g.RecordFirstToken(chosen.ID, r, r.Now.Add(time.Second))
	g.RecordOutcome(chosen.ID, r, Outcome{Elapsed: 2 * time.Second, Responded: true})
	return chosen.ID
}

func TestConversationStaysOnReplicaWithCachedPrefix(t *testing.T) {
	g := newWarmBalancer(8, 1)
	conversation := randomPrompt(1, 8000)
	first := pickReplicaAndCompleteRequest(t, g, newRequest(startTime, conversation))
	for i := range 20 {
		pickReplicaAndCompleteRequest(t, g, newRequest(startTime, randomPrompt(uint64(100+i), 4000)))
	}
	conversation = append(conversation, randomPrompt(2, 2000)...)
	next := newRequest(startTime, conversation)
	if r, _ := g.Pick(next); r.ID != first {
		t.Errorf("Pick() for the second turn = %s, want %s, which cached the first turn", r.ID, first)
	}
}

func TestReplicaWithCachedPrefixIsSkippedIfPrefillBacklogIsLong(t *testing.T) {
	g := newWarmBalancer(3, 1)
	conversation := randomPrompt(1, 4000)
	first := pickReplicaAndCompleteRequest(t, g, newRequest(startTime, conversation))
	tried := []string{"r0", "r1", "r2"}
	for i, id := range tried {
		if id == first {
			tried = append(tried[:i:i], tried[i+1:]...)
		}
	}
	for i := range 5 { // Queue 50,000 tokens on the replica that caches the prompt, and none on the others.
		if r, _ := g.Pick(newRequest(startTime, randomPrompt(uint64(10+i), 40000)), tried...); r.ID != first {
			t.Fatalf("Pick() = %s, want the only replica that was not tried, %s", r.ID, first)
		}
	}
	if r, _ := g.Pick(newRequest(startTime, conversation)); r.ID == first {
		t.Error("Pick() chose the replica with 1,000 cached tokens and a backlog of 50,000, want an idle replica")
	}
}

// TestSharedSystemPromptDoesNotConcentrateLoad gives 60 conversations the same system prompt. They
// must spread over all replicas, although one replica cached that prompt first.
func TestSharedSystemPromptDoesNotConcentrateLoad(t *testing.T) {
	g := newWarmBalancer(6, 1)
	system := randomPrompt(1, 4096)
	counts := map[string]int{}
	for i := range 60 {
		r, _ := g.Pick(newRequest(startTime, append(bytes.Clone(system), randomPrompt(uint64(10+i), 4096)...)))
		counts[r.ID]++
	}
	for id, n := range counts {
		if n < 4 || n > 16 {
			t.Errorf("replica %s received %d of 60 requests across 6 replicas, want 4 to 16", id, n)
		}
	}
}

// TestIndependentGatewaysPickSameReplicaForPrefix sends each turn of a conversation through a
// different gateway. The gateways share no state.
func TestIndependentGatewaysPickSameReplicaForPrefix(t *testing.T) {
	var gateways []*Balancer
	for seed := range uint64(4) {
		g := newWarmBalancer(8, seed+1)
		for range 200 {
			for _, m := range g.members {
				m.outstanding++ // This gateway sent one of the engine's four running requests.
				g.ObserveEngineLoad(m.ID, EngineLoad{Running: 4})
				m.outstanding--
			}
		}
		gateways = append(gateways, g)
	}
	same := 0
	for i := range 50 {
		conversation := randomPrompt(uint64(1000+i), 6000)
		first := pickReplicaAndCompleteRequest(t, gateways[i%4], newRequest(startTime, conversation))
		if pickReplicaAndCompleteRequest(t, gateways[(i+1)%4], newRequest(startTime, append(conversation, randomPrompt(uint64(2000+i), 1500)...))) == first {
			same++
		}
	}
	if same < 45 {
		t.Errorf("%d of 50 conversations reached the same replica through another gateway, want at least 45", same)
	}
}

func TestSlowReplicaReceivesFewerRequests(t *testing.T) {
	g := newWarmBalancer(2, 1)
	now := startTime
	counts := map[string]int{}
	type flight struct {
		r    Request
		id   string
		ends time.Time
	}
	var flights []flight
	free := map[string]time.Time{}
	for i := range 2000 {
		now = now.Add(250 * time.Millisecond)
		for len(flights) > 0 && !flights[0].ends.After(now) {
			f := flights[0]
			flights = flights[1:]
			g.RecordFirstToken(f.id, f.r, f.ends)
			g.RecordOutcome(f.id, f.r, Outcome{Elapsed: f.ends.Sub(f.r.Now), Responded: true})
		}
		r := Request{Now: now, Tokens: 1000}
		chosen, _ := g.Pick(r)
		takes := 300 * time.Millisecond
		if chosen.ID == "r1" {
			takes *= 3
		}
		if free[chosen.ID].Before(now) {
			free[chosen.ID] = now
		}
		free[chosen.ID] = free[chosen.ID].Add(takes)
		f := flight{r, chosen.ID, free[chosen.ID]}
		at := len(flights)
		for at > 0 && flights[at-1].ends.After(f.ends) {
			at--
		}
		flights = append(flights[:at], append([]flight{f}, flights[at:]...)...)
		if i >= 500 {
			counts[chosen.ID]++
		}
	}
	if share := float64(counts["r1"]) / 1500; share < 0.1 || share > 0.35 {
		t.Errorf("a replica that is three times slower received %.2f of the requests, want 0.1 to 0.35", share)
	}
}

func TestPromptBlockHashesMatchOnlyInCommonPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		common := randomPrompt(1, rapid.IntRange(0, 100_000).Draw(t, "common"))
		a := append(bytes.Clone(common), randomPrompt(2, rapid.IntRange(0, 50_000).Draw(t, "a"))...)
		b := append(bytes.Clone(common), randomPrompt(3, rapid.IntRange(0, 50_000).Draw(t, "b"))...)
		x, y := HashPromptBlocks(a), HashPromptBlocks(b)
		totalBytes := 0
		for BytesInBlocks(totalBytes+1) <= len(common) {
			totalBytes++
		}
		for i := range min(len(x), len(y)) {
			if (x[i] == y[i]) != (i < totalBytes) {
				t.Fatalf("hashes of block %d are equal = %v, want equal hashes only for the first %d blocks", i, x[i] == y[i], totalBytes)
			}
		}
		if len(a) >= BytesInBlocks(len(x)+1) || len(x) > 0 && len(a) < BytesInBlocks(len(x)) {
			t.Fatalf("HashPromptBlocks() of %d bytes returned %d blocks, want the number of complete blocks", len(a), len(x))
		}
	})
}

func TestHugePromptHashesToFewBlocks(t *testing.T) {
	if n := len(HashPromptBlocks(make([]byte, 64<<20))); n < 250 || n > 320 {
		t.Errorf("HashPromptBlocks() of 64 MiB returned %d blocks, want 250 to 320", n)
	}
}

func TestPrefixIndexSizeIsBounded(t *testing.T) {
	p := prefixIndex{current: map[uint64]blockHolders{}, generationSize: 100}
	for i := range uint64(10_000) {
		p.add([]uint64{i}, uint16(i%7+1))
	}
	if n := len(p.current) + len(p.previous); n > 200 {
		t.Errorf("the prefix index has %d blocks, want at most 200", n)
	}
	if p.lookup(9_999) == (blockHolders{}) {
		t.Error("lookup() did not find the newest block, want it in the prefix index")
	}
}

// hasFreeCapacity reports whether a replica other than "0" can accept a request. A replica that is
// excluded for failures counts only if all replicas are excluded.
func hasFreeCapacity(g *Balancer, capacity, model map[string]int, now time.Time) bool {
	inUse, leftOut, works := false, false, false
	for id, most := range capacity {
		if id == "0" {
			continue
		}
		c, fits := g.byID[id].circuit, most == 0 || model[id] < most
		works = works || c.openFor == 0
		leftOut = leftOut || fits
		inUse = inUse || fits && (c.openFor == 0 || !c.probing && now.UnixNano() >= c.openUntil)
	}
	return inUse || leftOut && !works
}

// TestBalancerRequestCountsMatchReferenceModel applies random operations to a Balancer and compares
// it with a simple model.
func TestBalancerRequestCountsMatchReferenceModel(t *testing.T) {
	type given struct {
		id string
		r  Request
	}
	rapid.Check(t, func(t *rapid.T) {
		g := New(Policy{PrefixAffinity: rapid.Bool().Draw(t, "affinity"), Seed: rapid.Uint64().Draw(t, "seed")})
		now, model, capacity := startTime, map[string]int{}, map[string]int{}
		var open []given
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(0, 5000).Draw(t, "ms")) * time.Millisecond)
			switch rapid.IntRange(0, 9).Draw(t, "verb") {
			case 0:
				clear(capacity)
				var set []Replica
				for i := range rapid.IntRange(0, 6).Draw(t, "replicas") {
					id := fmt.Sprint(i + rapid.IntRange(0, 2).Draw(t, "shift"))
					if _, twice := capacity[id]; !twice {
						capacity[id] = rapid.IntRange(0, 3).Draw(t, "concurrency")
						set = append(set, Replica{ID: id, Concurrency: capacity[id]})
					}
				}
				g.SetReplicas(set)
			case 1, 2, 3, 4, 5:
				r := newRequest(now, randomPrompt(uint64(rapid.IntRange(0, 3).Draw(t, "text")), rapid.IntRange(0, 3000).Draw(t, "length")))
				free := hasFreeCapacity(g, capacity, model, now)
				chosen, ok := g.Pick(r, "0")
				if ok != free {
					t.Fatalf("Pick() returned ok = %v, want %v according to the model's free capacity", ok, free)
				}
				if !ok {
					continue
				}
				if _, in := capacity[chosen.ID]; !in || chosen.ID == "0" {
					t.Fatalf("Pick() = %q, want a current replica that was not tried", chosen.ID)
				}
				model[chosen.ID]++
				open = append(open, given{chosen.ID, r})
			default:
				if len(open) == 0 {
					continue
				}
				i := rapid.IntRange(0, len(open)-1).Draw(t, "which")
				x := open[i]
				open = append(open[:i], open[i+1:]...)
				if rapid.Bool().Draw(t, "stream") {
					g.RecordFirstToken(x.id, x.r, now)
				}
				g.RecordOutcome(x.id, x.r, Outcome{Elapsed: now.Sub(x.r.Now), Responded: rapid.Bool().Draw(t, "began"), Failed: rapid.Bool().Draw(t, "failed")})
				model[x.id]--
			}
			for id, n := range model {
				if g.OutstandingRequests(id) != n {
					t.Fatalf("OutstandingRequests(%s) = %d, want %d", id, g.OutstandingRequests(id), n)
				}
			}
		}
	})
}
