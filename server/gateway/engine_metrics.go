package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"llmos/proto/inference"
	"llmos/server/gateway/balance"
	"llmos/server/gateway/openai"
)

const (
	engineScrapeInterval   = 1500 * time.Millisecond
	engineRequestTimeout   = time.Second // for a metrics request, and for the model lists of a service
	maxConcurrentScrapes   = 16          // concurrent requests to engines
	maxEngineResponseBytes = 4 << 20     // size limit for a metrics or model list response
)

var errEngineStatus = errors.New("the inference engine returned an error status")

// engineMetrics is the result of the last metrics scrape of a replica's engine.
type engineMetrics struct {
	known        bool
	load         openai.EngineLoad
	scaleValue   float64 // value of the metric that ScaleSpec.metric names
	scaleMissing bool    // the engine answers, but does not export that metric
}

func (m engineMetrics) queueDepth() int32 {
	if !m.known {
		return -1
	}
	return int32(m.load.Waiting)
}

// pollEngineMetrics periodically scrapes the metrics of all replicas that export them, until ctx is
// canceled.
func (g *Gateway) pollEngineMetrics(ctx context.Context) {
	tick := time.NewTicker(engineScrapeInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var targets []scrapeTarget
		for _, s := range g.allServices() {
			targets = append(targets, s.scrapeTargets()...)
		}
		forEachConcurrently(targets, func(t scrapeTarget) { t.svc.scrapeReplica(ctx, t) })
	}
}

// forEachConcurrently calls do for each item, with at most maxConcurrentScrapes calls at a time.
func forEachConcurrently[T any](items []T, do func(T)) {
	var wg sync.WaitGroup
	sem := make(chan struct{}, maxConcurrentScrapes)
	for _, item := range items {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			do(item)
		})
	}
	wg.Wait()
}

// scrapeTarget is a replica whose metrics are scraped.
type scrapeTarget struct {
	svc                           *service
	client                        *http.Client
	id, addr, key, engine, metric string
	ready                         bool
}

// scrapeTargets returns the replicas to scrape. The result is nil unless the service's engine
// exports known metrics or the service scales on a custom metric.
func (s *service) scrapeTargets() []scrapeTarget {
	s.mu.Lock()
	defer s.mu.Unlock()
	spec := s.route.GetService()
	if inference.ByName(spec.GetEngine()).Metrics.Waiting == "" && spec.GetScale().GetMetric() == "" {
		return nil
	}
	var out []scrapeTarget
	for _, r := range s.replicas {
		if !r.removed {
			out = append(out, scrapeTarget{svc: s, client: r.client, id: r.id, addr: r.metricsAddr, key: r.endpoint.Load().EngineKey, engine: spec.GetEngine(), metric: spec.GetScale().GetMetric(), ready: r.endpoint.Load().Ready})
		}
	}
	return out
}

// scrapeReplica fetches and stores the metrics of one replica. If the scrape fails, the metrics are
// unknown until the next successful scrape.
func (s *service) scrapeReplica(ctx context.Context, t scrapeTarget) {
	ctx, cancel := context.WithTimeout(ctx, engineRequestTimeout)
	defer cancel()
	m := engineMetrics{}
	if text, err := fetchFromEngine(ctx, t.client, t.addr, "/metrics", t.key); errors.Is(err, errEngineStatus) {
		m.scaleMissing = t.metric != "" && t.ready
	} else if err == nil {
		var found bool
		m.load, found = openai.ParseEngineLoad(inference.ByName(t.engine).Metrics, text)
		value, has := openai.FindPrometheusMetric(text, t.metric)
		m.scaleValue, m.scaleMissing, m.known = value, t.metric != "" && !has, found || has
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.replicas[t.id]; r != nil {
		r.metrics = m
		if m.known {
			s.balancer.ObserveEngineLoad(t.id, balance.EngineLoad{Running: m.load.Running, Waiting: m.load.Waiting})
		}
	}
}

// sendToEngine sends the gateway's own request to the engine at addr. key is the engine's API key, or "".
func sendToEngine(ctx context.Context, client *http.Client, method, addr, path, key string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+path, body)
	if err != nil {
		return nil, err
	}
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/json")
	}
	return client.Do(req)
}

func fetchFromEngine(ctx context.Context, client *http.Client, addr, path, key string) ([]byte, error) {
	resp, err := sendToEngine(ctx, client, http.MethodGet, addr, path, key, nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, errEngineStatus
	}
	return io.ReadAll(io.LimitReader(resp.Body, maxEngineResponseBytes))
}
