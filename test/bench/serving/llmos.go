package main

import (
	"strconv"
	"time"

	"llmos/server/gateway/balance"
)

// epoch is the wall-clock time that corresponds to the start of a trace.
var epoch = time.Unix(1_800_000_000, 0)

func wallTime(s float64) time.Time { return epoch.Add(time.Duration(s * float64(time.Second))) }

// llmosRouter routes with the production balancer, which receives the same information as in a real
// gateway.
type llmosRouter struct {
	balancer *balance.Balancer
	engines  map[string]*engine
}

func newLlmosRouter(seed uint64) *llmosRouter {
	return &llmosRouter{balancer: balance.New(balance.Policy{PrefixAffinity: true, Seed: seed}), engines: map[string]*engine{}}
}

func replicaID(e *engine) string { return strconv.Itoa(e.id) }

// balancerRequest converts r to the request that a gateway would pass to the balancer, assuming
// four bytes per prompt token.
func balancerRequest(r *request) balance.Request {
	var blocks []uint64
	for k := 0; balance.BytesInBlocks(k+1) <= 4*r.prompt; k++ {
		text := r.text
		if balance.BytesInBlocks(k+1) <= 4*blockTokens*r.templateBlocks {
			text = r.template
		}
		blocks = append(blocks, mix(text, uint64(k)))
	}
	return balance.Request{Now: wallTime(r.at), Blocks: blocks, Tokens: r.prompt, HistoryTokens: r.history, Conversation: r.text}
}

func (l *llmosRouter) setReplicas(_ float64, ready []*engine) {
	all := make([]balance.Replica, len(ready))
	for i, e := range ready {
		all[i] = balance.Replica{ID: replicaID(e)}
		l.engines[replicaID(e)] = e
	}
	l.balancer.SetReplicas(all)
}

func (l *llmosRouter) pick(now float64, r *request) *engine {
	chosen, ok := l.balancer.Pick(balancerRequest(r))
	if !ok {
		panic("nobody has room, although there is no bound")
	}
	return l.engines[chosen.ID]
}

func (l *llmosRouter) onFirstToken(f *routedRequest) {
	l.balancer.RecordFirstToken(replicaID(f.engine), balancerRequest(f.request), wallTime(f.firstTokenAt))
}

func (l *llmosRouter) onDone(f *routedRequest) {
	l.balancer.RecordOutcome(replicaID(f.engine), balancerRequest(f.request),
		balance.Outcome{Elapsed: wallTime(f.lastTokenAt).Sub(wallTime(f.sent)), Responded: true})
}

func (l *llmosRouter) observe(now float64, ready []*engine) {
	for _, e := range ready {
		l.balancer.ObserveEngineLoad(replicaID(e),
			balance.EngineLoad{Waiting: len(e.waiting), Running: len(e.prefilling) + len(e.decoding)})
	}
}
