package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/openai"
)

const (
	engineScrapeInterval   = 1500 * time.Millisecond
	engineRequestTimeout   = time.Second // for each metrics or model list request
	maxConcurrentScrapes   = 16          // concurrent requests to engines
	maxEngineResponseBytes = 4 << 20     // size limit for a metrics or model list response
)

var errNoMetrics = errors.New("the inference engine exposes no metrics")

// engineMetrics is the result of the last metrics scrape of a replica's engine.
type engineMetrics struct {
	known      bool
	load       openai.EngineLoad
	scaleValue float64 // value of the metric that ScaleSpec.metric names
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
	defer g.engineClient.CloseIdleConnections()
	tick := time.NewTicker(engineScrapeInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var wg sync.WaitGroup
		sem := make(chan struct{}, maxConcurrentScrapes)
		for _, s := range g.allServices() {
			for _, r := range s.scrapeTargets() {
				sem <- struct{}{}
				wg.Go(func() {
					defer func() { <-sem }()
					s.scrapeReplica(ctx, g.engineClient, r)
				})
			}
		}
		wg.Wait()
	}
}

// scrapeTarget is a replica whose metrics are scraped.
type scrapeTarget struct {
	id, addr, engine, metric string
}

// scrapeTargets returns the replicas to scrape. The result is nil unless the service's engine
// exports known metrics or the service scales on a custom metric.
func (s *service) scrapeTargets() []scrapeTarget {
	s.mu.Lock()
	defer s.mu.Unlock()
	spec := s.route.GetService()
	if !openai.HasEngineMetrics(spec.GetEngine()) && spec.GetScale().GetMetric() == "" {
		return nil
	}
	var out []scrapeTarget
	for _, r := range s.replicas {
		if !r.removed {
			out = append(out, scrapeTarget{id: r.id, addr: r.metricsAddr, engine: spec.GetEngine(), metric: spec.GetScale().GetMetric()})
		}
	}
	return out
}

// scrapeReplica fetches and stores the metrics of one replica. If the scrape fails, the metrics are
// unknown until the next successful scrape.
func (s *service) scrapeReplica(ctx context.Context, client *http.Client, t scrapeTarget) {
	m := engineMetrics{}
	if text, err := fetchFromEngine(ctx, client, "http://"+t.addr+"/metrics"); err == nil {
		var found bool
		m.load, found = openai.ParseEngineLoad(t.engine, text)
		value, has := openai.FindPrometheusMetric(text, t.metric)
		m.scaleValue, m.known = value.Sum, found || has
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.replicas[t.id]; r != nil {
		r.metrics = m
		if m.known {
			s.balancer.ObserveEngineLoad(t.id, balance.EngineLoad{Now: time.Now(), Running: m.load.Running, Waiting: m.load.Waiting, KVCacheUsage: m.load.KVCacheUsage})
		}
	}
}

func fetchFromEngine(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, errNoMetrics
	}
	return io.ReadAll(io.LimitReader(resp.Body, maxEngineResponseBytes))
}
