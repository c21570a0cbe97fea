package main

import (
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func simulateRequests(requests []request, replicas int, r routingPolicy) *fleet {
	return scenario{requests: requests, replicas: replicas, policy: r}.run()
}

func TestSimulatedLatencyMatchesStepDurations(t *testing.T) {
	m := &llama70B
	f := simulateRequests([]request{{at: 1, prompt: 1000, answer: 3, text: 1}}, 1, policies[0])
	x := f.routed[0]
	if want := m.stepDuration(1000, 0, 1000*500); math.Abs(x.firstTokenAt-x.at-want) > 1e-9 {
		t.Errorf("the time to first token is %.4f s, want %.4f", x.firstTokenAt-x.at, want)
	}
	if want := m.stepDuration(1, 1001, 1001) + m.stepDuration(1, 1002, 1002); math.Abs(x.lastTokenAt-x.firstTokenAt-want) > 1e-9 {
		t.Errorf("the second and third tokens took %.5f s, want %.5f", x.lastTokenAt-x.firstTokenAt, want)
	}
	if per := x.firstTokenAt - x.at; per < 0.2 || per > 0.3 {
		t.Errorf("the prefill of 1,000 tokens took %.3f s, want 0.2 to 0.3 as on four A100 GPUs", per)
	}
}

func TestFollowUpChatTurnHitsPrefixCache(t *testing.T) {
	f := simulateRequests([]request{{at: 0, prompt: 640, answer: 64, text: 1}, {at: 60, prompt: 1000, answer: 10, text: 1, turn: 1},
		{at: 120, prompt: 1000, answer: 10, text: 3}}, 1, policies[0])
	for i, want := range []int{0, 704, 0} {
		if got := f.routed[i].cached; got != want {
			t.Errorf("request %d had %d tokens cached, want %d", i, got, want)
		}
	}
}

// TestTotalKVCacheBlockCountNeverChanges runs random operations on a small cache and checks that
// the total number of blocks never changes.
func TestTotalKVCacheBlockCountNeverChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const blocks = 50
		c := newCache(blocks)
		var held []*routedRequest
		for range rapid.IntRange(1, 100).Draw(t, "steps") {
			if len(held) > 0 && rapid.Bool().Draw(t, "release") {
				f := held[0]
				held = held[1:]
				c.markComputed(f, (f.prompt+f.answer)/blockTokens)
				c.release(f)
			} else {
				r := &request{prompt: rapid.IntRange(1, 1500).Draw(t, "prompt"), answer: rapid.IntRange(1, 300).Draw(t, "answer"),
					text: uint64(rapid.IntRange(1, 8).Draw(t, "text"))}
				if r.prompt > 300 && rapid.Bool().Draw(t, "template") {
					r.template, r.templateBlocks = 100, 3
				}
				if f := (&routedRequest{request: r}); c.reserve(f) {
					held = append(held, f)
					c.markComputed(f, f.prompt/blockTokens)
				}
			}
			known, bare, idle := 0, 0, 0
			for _, i := range c.entryByText {
				known += c.entries[i].blocks
				if c.entries[i].refs == 0 {
					idle += c.entries[i].blocks
				}
			}
			for _, f := range held {
				bare += f.privateBlocks
			}
			if known+bare+c.freeBlocks != blocks || idle != c.evictableBlocks || c.freeBlocks < 0 {
				t.Fatalf("the cache has %d computed, %d private and %d free blocks, want %d in total; evictableBlocks = %d, want %d", known, bare, c.freeBlocks, blocks, c.evictableBlocks, idle)
			}
		}
	})
}

func syntheticTrace(n int) []traceRecord {
	lines := make([]traceRecord, n)
	for i := range lines {
		lines[i] = traceRecord{at: float64(i), prompt: 200 + int(mix(uint64(i), 1)%3000), answer: 1 + int(mix(uint64(i), 2)%300)}
	}
	return lines
}

func TestFollowUpPromptsExtendPreviousTurn(t *testing.T) {
	last := map[uint64]request{}
	follow := 0
	for _, r := range buildConversations(syntheticTrace(3000), sharingLevels[2], 1) {
		if r.turn > 0 {
			follow++
			if before := last[r.text]; before.turn != r.turn-1 || before.prompt+before.answer >= r.prompt || before.template != r.template {
				t.Fatalf("buildConversations() returned the request %+v after %+v, want the next turn with the same template and a longer prompt", r, before)
			}
		}
		last[r.text] = r
	}
	if follow < 600 {
		t.Errorf("buildConversations() returned %d follow-up turns in 3,000 requests, want at least 600", follow)
	}
	if share := reusableFraction(buildConversations(syntheticTrace(3000), sharingLevels[0], 1)); share != 0 {
		t.Errorf("reusableFraction() without prefix sharing = %.2f, want 0", share)
	}
}

// TestLlmosRoutingBeatsBaselinesOnTimeToFirstToken checks on a small workload that llmos routing
// has a lower time to first token than round robin and least outstanding requests. The run uses
// virtual time, so it is deterministic.
func TestLlmosRoutingBeatsBaselinesOnTimeToFirstToken(t *testing.T) {
	requests := overlayTraces(syntheticTrace(900), 6, sharingLevels[2], 1)
	by := map[string]runResult{}
	for _, r := range policies {
		by[r.name] = measure(r.name, simulateRequests(requests, 4, r), window{from: 100, to: 900})
	}
	for _, other := range []string{"round robin", "least outstanding"} {
		if us, they := by["llmos"], by[other]; us.TTFTP50 >= they.TTFTP50 || us.TTFTP99 >= they.TTFTP99 {
			t.Errorf("the time to first token with llmos routing is %.3f s (p99 %.3f), want less than with %s: %.3f s (p99 %.3f)", us.TTFTP50, us.TTFTP99, other, they.TTFTP50, they.TTFTP99)
		}
	}
}

func TestInvalidTraceErrorHasLineNumber(t *testing.T) {
	file := filepath.Join(t.TempDir(), "trace.csv")
	if err := os.WriteFile(file, []byte("TIMESTAMP,ContextTokens,GeneratedTokens\n2023-11-16 18:15:46.6805900,374,44\n2023-11-16 18:15:50,many,1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readTrace(file); err == nil || !strings.Contains(err.Error(), "line 3") {
		t.Errorf("readTrace() = %v, want an error that names line 3", err)
	}
}
