package batch

import (
	"container/heap"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// inflightHeap is a heap of in-flight requests, ordered by completion time.
type inflightHeap []struct{ sent, at time.Duration }

func (e inflightHeap) Len() int           { return len(e) }
func (e inflightHeap) Less(i, k int) bool { return e[i].at < e[k].at }
func (e inflightHeap) Swap(i, k int)      { e[i], e[k] = e[k], e[i] }
func (e *inflightHeap) Push(x any)        { *e = append(*e, x.(struct{ sent, at time.Duration })) }
func (e *inflightHeap) Pop() any {
	old := *e
	last := old[len(old)-1]
	*e = old[:len(old)-1]
	return last
}

// TestConcurrencyLimiterConvergesOnEngineCapacity simulates an engine with a fixed number of slots
// that either rejects or queues further requests. Throughput must be close to the engine's maximum.
func TestConcurrencyLimiterConvergesOnEngineCapacity(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		slots := rapid.IntRange(1, 300).Draw(t, "slots")
		refuses := rapid.Bool().Draw(t, "refuses")
		const each = time.Second
		p, inflight, now := newConcurrencyLimiter(DefaultMaxConcurrency), &inflightHeap{}, time.Duration(0)
		free := make([]time.Duration, slots) // the time at which each slot becomes free
		answered, from := 0, 60*each
		for now < 120*each {
			for inflight.Len() < p.currentLimit() {
				first := 0
				for i, at := range free {
					if at < free[first] {
						first = i
					}
				}
				if refuses && free[first] > now {
					p.recordRejection(now, now)
					heap.Push(inflight, struct{ sent, at time.Duration }{-1, now + each/4}) // The rejected request is retried after a delay.
					continue
				}
				free[first] = max(free[first], now) + each
				heap.Push(inflight, struct{ sent, at time.Duration }{now, free[first]})
			}
			next := heap.Pop(inflight).(struct{ sent, at time.Duration })
			if now = next.at; next.sent >= 0 {
				p.recordResponse(next.sent, now)
				if now > from {
					answered++
				}
			}
		}
		if could := slots * 60; float64(answered) < 0.7*float64(could) {
			t.Fatalf("the engine completed %d requests, want at least 70%% of the possible %d (concurrency limit %d, %d slots)", answered, could, p.currentLimit(), slots)
		}
		if !refuses && p.currentLimit() > 4*slots+initialConcurrency {
			t.Fatalf("currentLimit() = %d for %d slots, want at most %d", p.currentLimit(), slots, 4*slots+initialConcurrency)
		}
	})
}

// TestConcurrencyLimiterAdaptsToGrowingCapacity grows a service from 4 to 16 concurrent requests
// during a batch. Rejected requests are retried after a delay, as in a real run.
func TestConcurrencyLimiterAdaptsToGrowingCapacity(t *testing.T) {
	const each, again = time.Second, 2200 * time.Millisecond
	p, inflight, busy, now, answered := newConcurrencyLimiter(DefaultMaxConcurrency), &inflightHeap{}, &inflightHeap{}, time.Duration(0), 0
	try := func(first bool) {
		slots := 4
		if now > 20*each {
			slots = 16
		}
		if busy.Len() < slots {
			heap.Push(busy, struct{ sent, at time.Duration }{now, now + each})
		} else {
			if first {
				p.recordRejection(now, now)
			}
			heap.Push(inflight, struct{ sent, at time.Duration }{now, now + again})
		}
	}
	for now < 80*each {
		for inflight.Len()+busy.Len() < p.currentLimit() {
			try(true)
		}
		if inflight.Len() == 0 || busy.Len() > 0 && (*busy)[0].at <= (*inflight)[0].at {
			done := heap.Pop(busy).(struct{ sent, at time.Duration })
			now = done.at
			p.recordResponse(done.sent, now)
			if now > 50*each {
				answered++
			}
			continue
		}
		now = heap.Pop(inflight).(struct{ sent, at time.Duration }).at
		try(false)
	}
	if could := 16 * 30; answered < could*3/4 {
		t.Errorf("the grown service completed %d requests, want at least 75%% of the possible %d (concurrency limit %d)", answered, could, p.currentLimit())
	}
}
