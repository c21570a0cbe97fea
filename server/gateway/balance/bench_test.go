package balance

import (
	"testing"
	"time"
)

// BenchmarkPick measures all balancer calls for one request, with prompts of 1,000 tokens and 500
// replicas that each have 20 requests in flight.
func BenchmarkPick(b *testing.B) {
	g := newWarmBalancer(500, 1)
	asks := make([]Request, 10_000)
	for i := range asks {
		asks[i] = newRequest(startTime, randomPrompt(uint64(i%3000), 4000))
	}
	given := make([]string, len(asks))
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		k := i % len(asks)
		if given[k] != "" {
			g.RecordOutcome(given[k], asks[k], Outcome{Elapsed: 10 * time.Second, Responded: true})
		}
		asks[k].Now = startTime.Add(time.Duration(i) * time.Millisecond)
		r, _ := g.Pick(asks[k])
		g.RecordFirstToken(r.ID, asks[k], asks[k].Now.Add(time.Second))
		given[k] = r.ID
	}
}

// BenchmarkBlocks hashes a prompt of 1,000 tokens.
func BenchmarkBlocks(b *testing.B) {
	prompt := randomPrompt(1, 4000)
	b.SetBytes(int64(len(prompt)))
	for b.Loop() {
		HashPromptBlocks(prompt)
	}
}
