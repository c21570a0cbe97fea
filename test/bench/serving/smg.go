package main

import (
	"math"
	"math/rand/v2"
)

// smg is the default policy of smg 1.13 (model_gateway/src/policies/cache_aware.rs, and the program's help
// for --balance-abs-threshold).
//
// If the longest prefix that the router has sent covers more than 30% of the prompt, the policy picks the
// least loaded replica that has received that prefix. The request goes to the least loaded of all replicas
// if there is no such prefix, or if that replica is overloaded. Like the real router, the policy knows only
// its own requests.
type smg struct {
	baseRouter
	rng  *rand.Rand
	turn int
	sent map[sentText]int // blocks
}

// sentText is a template or a conversation that a replica has received.
type sentText struct {
	engine *engine
	text   uint64
}

func newSMG(gateway int) router {
	return &smg{baseRouter: newBaseRouter(), rng: rand.New(rand.NewPCG(uint64(gateway), 3)), sent: map[sentText]int{}}
}

func (s *smg) pick(_ float64, q *request) *engine {
	s.turn++
	var best *engine
	longest := 0
	for _, i := range s.rng.Perm(len(s.ready)) {
		e := s.ready[i]
		blocks := s.sent[sentText{e, q.template}] + s.sent[sentText{e, q.text}]
		if best == nil || blocks > longest || blocks == longest && s.counts[e] < s.counts[best] {
			best = e
			longest = blocks
		}
	}
	if 10*longest*blockTokens <= 3*q.prompt || s.isOverloaded(best) {
		best = s.leastLoaded(s.turn)
	}
	s.sent[sentText{best, q.template}] = q.templateBlocks
	s.sent[sentText{best, q.text}] = q.prompt/blockTokens - q.templateBlocks
	return s.assign(best)
}

// isOverloaded reports whether a replica has more than 1.5 times the mean load, and exceeds the mean by two
// standard deviations of a Poisson count. That margin is at least 4 and at most 64 requests.
func (s *smg) isOverloaded(e *engine) bool {
	mean := 0.0
	for _, other := range s.ready {
		mean += float64(s.counts[other]) / float64(len(s.ready))
	}
	margin := min(max(2*math.Sqrt(mean), 4), 64)
	return float64(s.counts[e]) > max(1.5*mean, mean+margin)
}
