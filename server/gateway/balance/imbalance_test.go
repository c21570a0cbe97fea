package balance

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// TestImbalanceIsBounded checks the bound in DESIGN.md for any prompts, speeds, fleets and engine metrics.
func TestImbalanceIsBounded(t *testing.T) {
	type flight struct {
		id string
		r  Request
	}
	rapid.Check(t, func(t *rapid.T) {
		g := newWarmBalancer(rapid.IntRange(2, maxCandidates).Draw(t, "replicas"), 1)
		systemPrompts := [][]byte{nil, randomPrompt(1, 2000), randomPrompt(2, 32_000)}
		now := startTime
		var open []flight
		for range rapid.IntRange(1, 300).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(1, 200).Draw(t, "ms")) * time.Millisecond)
			switch verb := rapid.IntRange(0, 9).Draw(t, "verb"); {
			case verb == 9:
				g.ObserveEngineLoad(rapid.SampledFrom(g.members).Draw(t, "replica").ID, EngineLoad{Running: rapid.IntRange(-9, 999).Draw(t, "load")})
			case verb > 6 && len(open) > 0:
				i := rapid.IntRange(0, len(open)-1).Draw(t, "request")
				g.RecordFirstToken(open[i].id, open[i].r, now)
				g.RecordOutcome(open[i].id, open[i].r, Outcome{Elapsed: now.Sub(open[i].r.Now), Responded: true})
				open = slices.Delete(open, i, i+1)
			default:
				conversation := rapid.Uint64Range(0, 9).Draw(t, "conversation")
				own := randomPrompt(10+conversation, rapid.IntRange(4, 8000).Draw(t, "bytes"))
				r := newRequest(now, slices.Concat(systemPrompts[conversation%3], own))
				r.Conversation = conversation
				r.HistoryTokens = rapid.IntRange(0, 2*r.Tokens).Draw(t, "history")
				open = append(open, flight{pickWithinBound(t, g, r), r})
			}
		}
	})
}

func pickWithinBound(t *rapid.T, g *Balancer, r Request) (replicaID string) {
	var c pickState
	g.startPick(&c, r, nil)
	loads := map[string]float64{}
	var limits []float64
	for _, m := range g.members {
		slowdown := m.prefillRate.slowdownRelativeTo(g.prefillRate)
		loads[m.ID] = m.load(&c, slowdown)
		limits = append(limits, loads[m.ID]+(slowdown+0.5)*float64(r.Tokens)+1000)
	}
	chosen, _ := g.Pick(r)
	if limit := slices.Min(limits); loads[chosen.ID] > limit+1e-6 {
		t.Fatalf("Pick() chose a replica with a load of %.0f tokens, want at most %.0f", loads[chosen.ID], limit)
	}
	return chosen.ID
}

// serveHotPrompt sends 1,000 questions with one long system prompt, at a rate that needs four replicas.
// It returns the requests for each replica, and the longest wait of the last 500 requests.
func serveHotPrompt(g *Balancer, observe func()) (counts map[string]int, longestWait time.Duration) {
	type flight struct {
		id   string
		r    Request
		ends time.Time
	}
	var flights []flight
	counts = map[string]int{}
	freeAt := map[string]time.Time{}
	system := randomPrompt(1, 32_000)
	for i := range 1000 {
		now := startTime.Add(time.Duration(i) * 18 * time.Millisecond)
		flights = slices.DeleteFunc(flights, func(f flight) bool {
			if f.ends.After(now) {
				return false
			}
			g.RecordFirstToken(f.id, f.r, f.ends)
			g.RecordOutcome(f.id, f.r, Outcome{Elapsed: f.ends.Sub(f.r.Now), Responded: true})
			return true
		})
		observe()
		r := newRequest(now, slices.Concat(system, randomPrompt(uint64(10+i), 1200)))
		r.Conversation = mix64(uint64(i))
		chosen, _ := g.Pick(r)
		prefill := 60 * time.Millisecond
		if counts[chosen.ID] == 0 {
			prefill += 1600 * time.Millisecond
		}
		counts[chosen.ID]++
		freeAt[chosen.ID] = now.Add(max(freeAt[chosen.ID].Sub(now), 0) + prefill)
		flights = append(flights, flight{chosen.ID, r, freeAt[chosen.ID]})
		if i >= 500 {
			longestWait = max(longestWait, freeAt[chosen.ID].Sub(now))
		}
	}
	return counts, longestWait
}

func TestHotPromptSpreadsWhateverAReplicaReports(t *testing.T) {
	for name, observe := range map[string]func(*Balancer){
		"no metrics":  func(*Balancer) {},
		"always idle": func(g *Balancer) { g.ObserveEngineLoad("r0", EngineLoad{}) },
		"negative":    func(g *Balancer) { g.ObserveEngineLoad("r0", EngineLoad{Running: -5}) },
		"always full": func(g *Balancer) { g.ObserveEngineLoad("r0", EngineLoad{Waiting: 1e6}) },
	} {
		g := newWarmBalancer(4, 1)
		counts, longestWait := serveHotPrompt(g, func() { observe(g) })
		if counts["r0"] < 180 || counts["r0"] > 350 || longestWait > time.Second {
			t.Errorf("%s: the replicas got %v requests, which waited up to %v; want about equal shares and no queue", name, counts, longestWait)
		}
	}
}

func TestCommonPromptIsNotCachedOnNewReplica(t *testing.T) {
	g := newWarmBalancer(8, 1)
	r := newRequest(startTime, randomPrompt(1, 16_000))
	for _, m := range g.members[:6] {
		g.prefixes.add(r.Blocks, m.slot)
	}
	for range 24 {
		if id := pickReplicaAndCompleteRequest(t, g, r); id == "r6" || id == "r7" {
			t.Fatalf("Pick() = %s, want one of the six idle replicas that have the prompt", id)
		}
	}
}

func TestGatewaysAgreeOnConversationWithUnevenlyCachedSystemPrompt(t *testing.T) {
	system := randomPrompt(1, 8000)
	for i := range uint64(20) {
		opening := slices.Concat(system, randomPrompt(10+i, 400))
		r := newRequest(startTime, slices.Concat(opening, randomPrompt(100+i, 20_000)))
		r.Conversation = HashConversation(opening)
		r.HistoryTokens = r.Tokens - 100
		var chosen []string
		for gateway := range 4 {
			g := newWarmBalancer(8, uint64(gateway))
			g.avgLocalRequests = 1
			g.avgTotalRequests = 4
			g.prefixes.add(HashPromptBlocks(system), g.byID[fmt.Sprint("r", gateway)].slot)
			chosen = append(chosen, pickReplicaAndCompleteRequest(t, g, r))
		}
		if len(slices.Compact(slices.Clone(chosen))) != 1 {
			t.Errorf("four gateways sent the turns of a conversation to %v, want one replica", chosen)
		}
	}
}
