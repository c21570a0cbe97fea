package gateway

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
)

// routingTable holds the lookup tables for routing and authenticating requests. SetRoutes builds a
// new table for every update. A table is immutable, except for the negative cache.
type routingTable struct {
	index            uint64
	routes           []*route            // sorted by job ID
	byModel          map[string][]*route // keyed by model name
	byAdapter        map[string][]*route // keyed by recorded adapter name; the earliest holder is first
	recordsAdapters  bool                // the leader records the adapter names that gateways report
	byName           map[string][]*route // keyed by both service ID and service name
	keys             map[string]*accessKey
	largestBodyLimit int64 // maximum of the body size limits of all services
	services         map[string]*service
	replaced         chan struct{} // closed when a newer table is installed
	missing          negativeCache
}

func newRoutingTable(index uint64) *routingTable {
	return &routingTable{index: index, byModel: map[string][]*route{}, byAdapter: map[string][]*route{}, byName: map[string][]*route{}, keys: map[string]*accessKey{}, largestBodyLimit: defaultMaxBodyBytes,
		services: map[string]*service{}, replaced: make(chan struct{})}
}

// route is the routing entry for one service.
type route struct {
	*pb.ServiceRoute
	svc        *service
	engine     *inference.Engine
	rateLimits []*rateLimit   // limits of the service's queue and all ancestor queues
	affinity   clientAffinity // how clients are identified for session affinity

	yieldsTo     map[routeName][]string // Conflicts: the queues that used each name first
	recordedMS   map[string]int64       // AdapterNames: when each name was recorded
	adapterUsage state.AdapterNameUsage // of AdapterNames
}

// routeName is a model name or the name of a service.
type routeName struct {
	name    string
	isModel bool
}

// accessKey is an API key together with its rate limit state.
type accessKey struct {
	*pb.AccessKey
	rateLimit       *rateLimit // nil if the key is unlimited
	allowsPlainHTTP bool       // see ServiceRoutes.plain_http_keys
}

// SetRoutes installs new routes without affecting requests in flight. Routes with a lower index
// than the current routes are ignored. SetRoutes is safe for concurrent use.
func (g *Gateway) SetRoutes(routes *pb.ServiceRoutes) {
	g.routesMu.Lock()
	defer g.routesMu.Unlock()
	old := g.table.Load()
	if old.index > routes.Index {
		return
	}
	t := newRoutingTable(routes.Index)
	t.recordsAdapters = routes.RecordsAdapters
	for _, r := range routes.Routes {
		s := old.services[r.JobId]
		if s == nil {
			s = newService(r, g.seed, g.reportSoon, g.pollModelListsSoon)
			s.openRelay = g.cfg.Relay
		}
		s.updateRoute(r)
		w := &route{ServiceRoute: r, svc: s, engine: inference.ByName(r.GetService().GetEngine()), affinity: parseClientAffinity(r.GetService().GetTraffic().GetAffinity())}
		for queue := r.Queue; queue != ""; queue = state.QueueParent(queue) {
			if limit := routes.Queues[queue]; limit != nil {
				w.rateLimits = append(w.rateLimits, g.rateLimits.getOrCreate(queue, "the queue "+queue, limit))
			}
		}
		t.addRoute(w)
	}
	for _, k := range routes.Keys {
		t.keys[k.Id] = &accessKey{AccessKey: k, allowsPlainHTTP: slices.Contains(routes.PlainHttpKeys, k.Id)}
		if k.Limit != nil {
			t.keys[k.Id].rateLimit = g.rateLimits.getOrCreate(k.Id, "the API key "+cmp.Or(k.Name, k.Id), k.Limit)
		}
	}
	for id, k := range old.keys {
		if k.rateLimit != nil && t.keys[id] == nil {
			g.rateLimits.remove(id)
		}
	}
	g.table.Store(t)
	close(old.replaced)
	for id, s := range old.services {
		if t.services[id] == nil {
			s.markRemoved()
			g.removedServices = append(g.removedServices, s)
		}
	}
	g.markReady()
}

func (t *routingTable) addRoute(w *route) {
	t.services[w.JobId] = w.svc
	t.routes = append(t.routes, w)
	t.largestBodyLimit = max(t.largestBodyLimit, maxBodyBytes(w.Service))
	for _, m := range w.Models {
		t.byModel[m] = append(t.byModel[m], w)
	}
	w.yieldsTo, w.recordedMS = map[routeName][]string{}, make(map[string]int64, len(w.AdapterNames))
	for _, c := range w.Conflicts {
		name := routeName{c.Name, c.Model}
		w.yieldsTo[name] = append(w.yieldsTo[name], c.Queue)
	}
	for _, a := range w.AdapterNames {
		w.recordedMS[a.Name] = a.RecordedMs
		w.adapterUsage.Add(a.Name)
		holders := t.byAdapter[a.Name]
		i, _ := slices.BinarySearchFunc(holders, w, func(x, y *route) int {
			return cmp.Or(cmp.Compare(x.recordedMS[a.Name], y.recordedMS[a.Name]), cmp.Compare(x.SubmittedMs, y.SubmittedMs))
		})
		t.byAdapter[a.Name] = slices.Insert(holders, i, w)
	}
	t.byName[w.JobId] = append(t.byName[w.JobId], w)
	if w.Name != w.JobId {
		t.byName[w.Name] = append(t.byName[w.Name], w)
	}
}

func maxBodyBytes(spec *pb.ServiceSpec) int64 {
	return positiveOrDefault(spec.GetTraffic().GetBodyBytes(), defaultMaxBodyBytes)
}

// routeForModel returns the oldest service that serves the named model to client, or nil.
func (t *routingTable) routeForModel(name string, client caller) *route {
	return oldestPermittedRoute(t.byModel[name], client, name, true)
}

// routeForService returns the service with the given ID, or else the oldest service with that name,
// among the services that client may use. It returns nil if there is none.
func (t *routingTable) routeForService(name string, client caller) *route {
	return oldestPermittedRoute(t.byName[name], client, name, false)
}

func oldestPermittedRoute(routes []*route, client caller, name string, isModel bool) *route {
	var best *route
	for _, w := range routes {
		switch {
		case !w.isReachableAs(name, isModel, client):
		case !isModel && w.JobId == name:
			return w
		case best == nil || w.SubmittedMs < best.SubmittedMs:
			best = w
		}
	}
	return best
}

// isReachableAs reports whether client may select the service by name. A name that a service in
// another queue used first is reserved for that service, if client may use both queues.
func (r *route) isReachableAs(name string, isModel bool, client caller) bool {
	return client.canUse(r) && (!isModel || client.seesModelsOf(r)) && !slices.ContainsFunc(r.yieldsTo[routeName{name, isModel}], client.canUseQueue)
}

// usableRoutes returns the routes of the services that client may use.
func (t *routingTable) usableRoutes(client caller) []*route {
	return slices.DeleteFunc(slices.Clone(t.routes), func(w *route) bool { return !client.seesModelsOf(w) })
}

// modelNames returns the sorted names of the models that client may use.
func (t *routingTable) modelNames(client caller) []string {
	var out []string
	for _, w := range t.routes {
		for _, name := range w.Models {
			if w.isReachableAs(name, true, client) {
				out = append(out, name)
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// soleModel returns the model for a request that names none: the first model of the only service that
// client may use, or else of the only such service whose engine is suitable. It returns "" if there is
// no such service.
func (t *routingTable) soleModel(client caller, suitable func(*inference.Engine) bool) string {
	var usable, engines int
	var last, lastEngine string
	for _, w := range t.routes {
		if client.seesModelsOf(w) {
			usable, last = usable+1, w.Models[0]
			if suitable(w.engine) {
				engines, lastEngine = engines+1, last
			}
		}
	}
	switch {
	case usable == 1:
		return last
	case engines == 1:
		return lastEngine
	}
	return ""
}
