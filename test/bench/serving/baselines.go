package main

// baseRouter holds the state common to the baseline policies: the ready replicas and the load that
// this gateway has sent to each replica.
type baseRouter struct {
	ready   []*engine
	counts  map[*engine]int // outstanding requests
	prompts map[*engine]int // prompt tokens of requests that have no first token yet
}

func newBaseRouter() baseRouter {
	return baseRouter{counts: map[*engine]int{}, prompts: map[*engine]int{}}
}

func (r *baseRouter) setReplicas(_ float64, ready []*engine) { r.ready = ready }
func (r *baseRouter) observe(float64, []*engine)             {}
func (r *baseRouter) onFirstToken(f *routedRequest)          { r.prompts[f.engine] -= f.prompt - f.cached }
func (r *baseRouter) onDone(f *routedRequest)                { r.counts[f.engine]-- }

func (r *baseRouter) assign(e *engine) *engine {
	r.counts[e]++
	return e
}

// roundRobin sends requests to the replicas in rotation.
type roundRobin struct {
	baseRouter
	turn int
}

func (r *roundRobin) pick(float64, *request) *engine {
	r.turn++
	return r.assign(r.ready[r.turn%len(r.ready)])
}

// leastOutstanding picks the replica with the fewest outstanding requests, and breaks ties by
// rotation.
type leastOutstanding struct {
	baseRouter
	turn int
}

func (o *leastOutstanding) pick(float64, *request) *engine {
	o.turn++
	return o.assign(o.leastLoaded(o.turn))
}

func (r *baseRouter) leastLoaded(turn int) *engine {
	best := r.ready[turn%len(r.ready)]
	for i := range r.ready {
		if e := r.ready[(turn+i)%len(r.ready)]; r.counts[e] < r.counts[best] {
			best = e
		}
	}
	return best
}

// sglang is the cache-aware policy of SGLang's router with default settings (sgl-router,
// src/policies/cache_aware.rs and the README).
//
// The policy picks the replica with the longest cached prefix if the prefix covers more than 30% of
// the prompt, and otherwise the replica with the emptiest cache. If the load is imbalanced, the
// policy picks the replica with the fewest requests instead. The load is imbalanced when the
// busiest replica exceeds the least busy replica by more than 64 requests and by more than 50%.
//
// The real router estimates the cache contents. This simulation uses the exact contents.
type sglang struct {
	baseRouter
	turn int
	sent map[*engine]int // prompt tokens sent; approximates the size of the router's prefix tree
}

func (s *sglang) pick(_ float64, q *request) *engine {
	s.turn++
	most, least := 0, 1<<62
	best, held, empty := s.ready[0], -1, s.ready[0]
	for _, e := range s.ready {
		most, least = max(most, s.counts[e]), min(least, s.counts[e])
		if n := e.cache.match(q); n > held {
			best, held = e, n
		}
		if s.sent[e] < s.sent[empty] {
			empty = e
		}
	}
	if most-least > 64 && 2*most > 3*least {
		best = s.leastLoaded(s.turn)
	} else if 10*held*blockTokens <= 3*q.prompt {
		best = empty
	}
	s.sent[best] += q.prompt - min(held, 1)*held*blockTokens
	return s.assign(best)
}

// lmetric is the LMetric policy (OSDI'26, arXiv:2603.15202). It minimizes the product of the prompt
// tokens that a replica would have to compute and the number of requests that the replica would
// have. The policy uses the exact cache contents.
type lmetric struct {
	baseRouter
	turn int
}

func (l *lmetric) pick(_ float64, q *request) *engine {
	l.turn++
	var best *engine
	var lowest, tokens int
	for i := range l.ready {
		e := l.ready[(l.turn+i)%len(l.ready)]
		fresh := max(q.prompt-e.cache.match(q)*blockTokens, 1)
		if score := (l.prompts[e] + fresh) * (l.counts[e] + 1); best == nil || score < lowest {
			best, lowest, tokens = e, score, fresh
		}
	}
	l.prompts[best] += tokens
	return l.assign(best)
}

func (l *lmetric) onFirstToken(f *routedRequest) {
	l.prompts[f.engine] = max(0, l.prompts[f.engine]-(f.prompt-f.cached))
}

// dynamo is the default cost function of Dynamo's router
// (docs/components/router/router-concepts.md): prompt blocks to compute plus blocks in use. The
// policy uses the exact cache contents.
type dynamo struct {
	lmetric
	held map[*engine]int // prompt tokens of outstanding requests
}

func (d *dynamo) pick(_ float64, q *request) *engine {
	d.turn++
	var best *engine
	var lowest, tokens int
	for i := range d.ready {
		e := d.ready[(d.turn+i)%len(d.ready)]
		fresh := max(q.prompt-e.cache.match(q)*blockTokens, 1)
		if score := d.prompts[e] + fresh + d.held[e]; best == nil || score < lowest {
			best, lowest, tokens = e, score, fresh
		}
	}
	d.prompts[best] += tokens
	d.held[best] += q.prompt
	return d.assign(best)
}

func (d *dynamo) onDone(f *routedRequest) {
	d.held[f.engine] -= f.prompt
	d.lmetric.onDone(f)
}
