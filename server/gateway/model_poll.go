package gateway

import (
	"context"
	"sync"
	"time"

	"llmos/proto/util/backoff"
)

// This file polls the replicas' model lists in the background, so that a service holds the name of an
// adapter before any client has requested the adapter. No request waits for a poll.

const (
	modelPollInterval = time.Second
	// maxModelPollInterval limits the backoff for a replica that returns no model list.
	maxModelPollInterval = 64 * modelPollInterval
)

// pollModelListsSoon starts the polls that are due before the next tick.
func (g *Gateway) pollModelListsSoon() { wake(g.pollTrigger) }

// pollModelLists polls the model lists while the leader records adapter names, until ctx is canceled.
// Each service has at most one running poll, so a slow engine delays only its own service.
func (g *Gateway) pollModelLists(ctx context.Context) {
	var polls sync.WaitGroup
	defer polls.Wait()
	tick := time.NewTicker(modelPollInterval / 4)
	defer tick.Stop()
	var previous *routingTable
	for {
		t := g.table.Load()
		var ticks <-chan time.Time
		if t.recordsAdapters {
			ticks = tick.C
			for _, w := range t.routes {
				if due := w.svc.startModelPoll(time.Now()); len(due) > 0 {
					polls.Go(func() { g.pollService(ctx, w, due) })
				}
				if t != previous && len(w.Adapters) > 0 { // the command's adapters need no running replica
					g.reportNewAdapters(w)
				}
			}
		}
		previous = t
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		case <-t.replaced:
		case <-g.pollTrigger:
		}
	}
}

func (g *Gateway) pollService(ctx context.Context, w *route, due []*replica) {
	g.fetchModelLists(ctx, w.svc, due)
	g.reportNewAdapters(w)
	w.svc.mu.Lock()
	defer w.svc.mu.Unlock()
	w.svc.models.polling = false
}

// startModelPoll returns the replicas whose poll is due. If there are any, the caller must call
// pollService.
func (s *service) startModelPoll(now time.Time) (due []*replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.models.polling {
		return nil
	}
	for _, e := range s.route.GetEndpoints() {
		r := s.replicas[e.JobId]
		if r == nil || !e.Ready || e.Retires {
			continue
		}
		interval := modelPollInterval
		if r.models.list == nil {
			interval = backoff.Delay(modelPollInterval, maxModelPollInterval, r.models.failures)
		}
		if now.Sub(r.models.polledAt) >= interval {
			r.models.polledAt = now
			due = append(due, r)
		}
	}
	s.models.polling = len(due) > 0
	return due
}
