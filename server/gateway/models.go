package gateway

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/server/gateway/openai"
)

// This file caches the model list of each replica. The lists of a service's replicas can differ,
// because a client can load an adapter into a single replica.

const (
	// modelListTTL is how long a replica's model list is cached.
	modelListTTL = 10 * time.Second
	// minModelListAge limits how often requests for unknown models cause a new fetch.
	minModelListAge = 250 * time.Millisecond
)

// modelList is the response of a replica to GET /v1/models. A list is immutable.
type modelList struct {
	models   []openai.EngineModel
	adapters map[string]openai.EngineModel // the entries of models that have a parent
}

func newModelList(models []openai.EngineModel) *modelList {
	l := &modelList{models: models, adapters: map[string]openai.EngineModel{}}
	for _, m := range models {
		if m.Parent != "" {
			l.adapters[m.ID] = m
		}
	}
	return l
}

// adapter returns the entry of the named adapter. l may be nil.
func (l *modelList) adapter(name string) (m openai.EngineModel, ok bool) {
	if l != nil {
		m, ok = l.adapters[name]
	}
	return m, ok
}

// has reports whether the list has a model with the given name. l may be nil.
func (l *modelList) has(name string) bool {
	return l != nil && slices.ContainsFunc(l.models, func(m openai.EngineModel) bool { return m.ID == name })
}

// replicaModels is the cached model list of one replica. The service's mutex guards the fields.
type replicaModels struct {
	list        *modelList // nil until a fetch has succeeded
	fetchedAt   time.Time  // when the last fetch for a request started
	listedAt    time.Time  // when the fetch that returned list started
	polledAt    time.Time  // when the last background poll started
	failures    int        // consecutive fetches that returned no list
	notAnEngine bool       // the last response was not a model list
}

// serviceModels combines the model lists of a service's replicas.
type serviceModels struct {
	fetchMu sync.Mutex // held during a fetch, so that concurrent callers wait for the result
	// combined has the base models of one replica and the adapters of all replicas. While the service
	// has no replica, the last value is kept, so that a request for an adapter can start a replica.
	combined atomic.Pointer[modelList]

	expired atomic.Bool // a control request may have changed the lists since the last fetch for a request
	polling bool        // a background poll is running; guarded by the service's mutex
	// missingSince has the recorded adapter names that the service no longer has. Only the traffic
	// reporter uses the map.
	missingSince map[string]time.Time
}

func newEngineClient(dial dialFunc) *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: dial, IdleConnTimeout: 10 * engineScrapeInterval, DisableCompression: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// refreshModelLists fetches the lists of the service's ready replicas that are older than maxAge.
func (g *Gateway) refreshModelLists(s *service, maxAge time.Duration) {
	calledAt := time.Now() // before the wait, so that the callers that wait for a slow engine share one fetch
	s.models.fetchMu.Lock()
	defer s.models.fetchMu.Unlock()
	if due := s.startModelListFetches(calledAt, maxAge); len(due) > 0 {
		g.fetchModelLists(context.Background(), s, due)
	}
	s.models.expired.Store(false)
}

// fetchModelLists fetches and stores the lists of some replicas of s. If a fetch fails, the replica's
// old list stays in use.
func (g *Gateway) fetchModelLists(ctx context.Context, s *service, due []*replica) {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, engineRequestTimeout)
	defer cancel()
	forEachConcurrently(due, func(r *replica) {
		e := r.endpoint.Load()
		text, err := fetchFromEngine(ctx, r.client, e.Addr, modelsPath, e.EngineKey)
		models := openai.ParseEngineModels(text)
		s.mu.Lock()
		defer s.mu.Unlock()
		if start.Before(r.models.listedAt) { // a poll and a fetch for a request can overlap
			return
		}
		r.models.failures++
		r.models.notAnEngine = len(models) == 0 && (err == nil || errors.Is(err, errEngineStatus))
		if len(models) > 0 {
			r.models.list, r.models.listedAt, r.models.failures = newModelList(models), start, 0
		}
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.combineModelLists()
	s.dispatchWaiters(time.Now()) // another replica may now have the adapter that a request waits for
}

// startModelListFetches returns the replicas whose list is due, and marks the lists as fetched.
func (s *service) startModelListFetches(now time.Time, maxAge time.Duration) (due []*replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.route.GetEndpoints() {
		r := s.replicas[e.JobId]
		if r == nil || !e.Ready || e.Retires || s.balancer.IsUnresponsive(e.JobId) {
			continue
		}
		if age := now.Sub(r.models.fetchedAt); age >= modelListTTL || age >= maxAge && !r.models.notAnEngine {
			r.models.fetchedAt = time.Now()
			due = append(due, r)
		}
	}
	return due
}

// combineModelLists updates s.models.combined. s.mu must be held.
func (s *service) combineModelLists() {
	var combined *modelList
	for _, e := range s.route.GetEndpoints() {
		r := s.replicas[e.JobId]
		if r == nil || r.models.list == nil || e.Retires {
			continue
		}
		if combined == nil {
			combined = &modelList{models: r.models.list.models, adapters: map[string]openai.EngineModel{}}
		}
		maps.Copy(combined.adapters, r.models.list.adapters)
	}
	if combined != nil {
		s.models.combined.Store(combined)
	}
}

// expireModelLists makes the next request that needs the service's model lists fetch the lists.
// It also triggers a background poll.
func (s *service) expireModelLists() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.replicas {
		r.models.fetchedAt, r.models.polledAt = time.Time{}, time.Time{}
	}
	s.models.expired.Store(true)
	s.pollSoon()
}

// availableModel is a model that a caller may request.
type availableModel struct {
	route  *route
	maxLen int64
	parent string // base model, if this model is an adapter
}

// availableModels returns all models that client may use, keyed by name. The result includes the
// models of the routes, the adapters that engines have loaded, and the adapters that engines load at
// startup.
func (g *Gateway) availableModels(t *routingTable, client caller) map[string]availableModel {
	usable := t.usableRoutes(client)
	forEachConcurrently(usable, func(w *route) { g.refreshModelLists(w.svc, modelListTTL) })
	out := map[string]availableModel{}
	addAdapter := func(name string, m availableModel) {
		if _, taken := out[name]; !taken && t.routeForCachedAdapter(name, client) == m.route {
			out[name] = m
		}
	}
	for _, name := range t.modelNames(client) {
		m := availableModel{route: t.routeForModel(name, client)}
		if l := m.route.svc.models.combined.Load(); l != nil {
			m.maxLen = openai.MaxContextLength(l.models, name)
		}
		out[name] = m
	}
	for _, w := range usable {
		if l := w.svc.models.combined.Load(); l != nil {
			for name, m := range l.adapters {
				addAdapter(name, w.describeAdapter(m))
			}
		}
		for _, name := range w.Adapters {
			addAdapter(name, availableModel{route: w, parent: w.Models[0]})
		}
	}
	return out
}

// models returns the service's models and adapters, keyed by name.
func (w *route) models() map[string]availableModel {
	out := map[string]availableModel{}
	for _, name := range w.Adapters {
		out[name] = availableModel{route: w, parent: w.Models[0]}
	}
	var listed []openai.EngineModel
	if l := w.svc.models.combined.Load(); l != nil {
		listed = l.models
		for name, m := range l.adapters {
			out[name] = w.describeAdapter(m)
		}
	}
	for _, name := range w.Models {
		if out[name].route == nil {
			out[name] = availableModel{route: w, maxLen: openai.MaxContextLength(listed, name)}
		}
	}
	return out
}

// describeAdapter converts an entry of an engine's list. The engine's name for the parent can be a node path.
func (w *route) describeAdapter(m openai.EngineModel) availableModel {
	if !slices.Contains(w.Models, m.Parent) && len(w.Models) > 0 {
		m.Parent = w.Models[0]
	}
	return availableModel{route: w, maxLen: m.MaxLen, parent: m.Parent}
}
