package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"llmos/proto/inference"
	"llmos/server/gateway/openai"
)

// This file routes requests for LoRA adapters to the replicas that have loaded the adapters.

// errAdapterNotLoaded means that the replica no longer has the requested adapter, but another replica
// has the adapter.
var errAdapterNotLoaded = errors.New("the replica has not loaded the adapter")

// hasAdapter reports whether a replica of the service has the adapter, or loads the adapter at startup.
func (w *route) hasAdapter(name string) bool {
	_, loaded := w.svc.models.combined.Load().adapter(name)
	return loaded || slices.Contains(w.Adapters, name)
}

// adapterForModel returns the service's adapter that a model name selects, or "". The name is either
// the adapter's name or, for some engines, BASE:ADAPTER.
func (w *route) adapterForModel(model string) string {
	if w.hasAdapter(model) {
		return model
	}
	if colon := strings.LastIndexByte(model, ':'); colon >= 0 && !slices.Contains(w.Models, model) {
		base, name := model[:colon], model[colon+1:]
		m, _ := w.svc.models.combined.Load().adapter(name)
		if w.qualifiesAdapter(m) && w.hasAdapter(name) && (slices.Contains(w.Models, base) || base == m.Parent) {
			return name
		}
	}
	return ""
}

// qualifiesAdapter reports whether the engine expects the adapter m as BASE:ADAPTER. The model list
// identifies an engine that a script starts.
func (w *route) qualifiesAdapter(m openai.EngineModel) bool {
	return w.engine.QualifiedAdapters || inference.ByName(m.OwnedBy).QualifiedAdapters
}

// routeForAdapter returns the service with the adapter that model selects, or nil. If no cached list
// has the adapter, routeForAdapter fetches the lists, because the adapter may have just been loaded.
func (g *Gateway) routeForAdapter(t *routingTable, model string, client caller) *route {
	for _, w := range t.byAdapter[model] {
		if w.isReachableAs(model, true, client) && g.confirmAdapter(w, model) {
			return w
		}
	}
	if w := t.routeForCachedAdapter(model, client); w != nil && g.confirmAdapter(w, model) {
		return w
	}
	return g.searchForAdapter(t, model, client)
}

// confirmAdapter reports whether model selects an adapter in the service's unexpired model lists.
func (g *Gateway) confirmAdapter(w *route, model string) bool {
	g.refreshModelLists(w.svc, modelListTTL)
	return w.adapterForModel(model) != ""
}

// searchForAdapter fetches the model lists of the services that client may use, and returns the first
// service that may serve the adapter, or nil. It does not wait for the remaining lists, so a slow
// engine does not delay the result.
func (g *Gateway) searchForAdapter(t *routingTable, model string, client caller) *route {
	usable := t.usableRoutes(client)
	fetched := make(chan *route, len(usable))
	go forEachConcurrently(usable, func(w *route) {
		g.refreshModelLists(w.svc, minModelListAge)
		fetched <- w
	})
	for range usable {
		if w := <-fetched; t.recordsAdapters && w.adapterForModel(model) != "" { // without records, only all lists give a stable result
			if found := t.routeForCachedAdapter(model, client); found != nil {
				return found
			}
		}
	}
	return t.routeForCachedAdapter(model, client)
}

// routeForCachedAdapter is like routeForAdapter, but fetches no model list.
func (t *routingTable) routeForCachedAdapter(model string, client caller) *route {
	for _, w := range t.byAdapter[model] {
		if w.isReachableAs(model, true, client) && w.adapterForModel(model) != "" {
			return w
		}
	}
	for _, w := range t.routes {
		if client.seesModelsOf(w) && w.adapterForModel(model) != "" && t.mayServeUnrecordedAdapter(w, model, client) {
			return w
		}
	}
	return nil
}

// mayServeUnrecordedAdapter reports whether client may select w by an adapter name that is not
// recorded yet. Such a name yields to a recorded name in another queue, even while that adapter is not
// loaded. A name beyond the service's limits never gets a conflict, so only the API keys of the
// service's own queue can use that name.
func (t *routingTable) mayServeUnrecordedAdapter(w *route, name string, client caller) bool {
	for _, holder := range t.byAdapter[name] {
		if holder.Queue != w.Queue && holder.isReachableAs(name, true, client) {
			return false
		}
	}
	return w.isReachableAs(name, true, client) && (!t.recordsAdapters || w.adapterUsage.Fits(name) || client.key != nil && client.key.Queue == w.Queue)
}

// knowsModel reports whether name selects the service's base model or one of its adapters.
func (w *route) knowsModel(name string) bool {
	return name == "" || w.namesBaseModel(name) || w.adapterForModel(name) != "" || w.svc.models.combined.Load().has(name)
}

// checkModelName returns an error if the service lacks the requested model. Several engines would answer
// such a request with the base model.
func (ex *exchange) checkModelName() error {
	w, req := ex.route, &ex.modelReq
	usesPath := req.AdapterPath != "" || len(req.AdapterList) > 0
	mayBeNewAdapter := w.engine.QualifiedAdapters && w.svc.models.expired.Load() // an adapter can have one of the service's names
	if !usesPath && !mayBeNewAdapter && (req.Model == "" || slices.Contains(w.Models, req.Model)) {
		return nil
	}
	ex.g.refreshModelLists(w.svc, modelListTTL)
	if !w.engine.OpenAICompatible || w.engine.HasUnlistedModels {
		return nil
	}
	if ex.unknownModelName() != "" { // the adapter may have just been loaded
		ex.g.refreshModelLists(w.svc, minModelListAge)
	}
	unknown := ex.unknownModelName()
	rejectsUnknownNames := w.engine.ServedNameFlag != "" && ex.engineRoute.Adapter == inference.AdapterByModel
	if unknown == "" || (rejectsUnknownNames || unknown != req.Model) && w.svc.models.combined.Load() == nil {
		return nil
	}
	return modelNotFoundError(unknown, slices.Sorted(maps.Keys(w.models())))
}

// unknownModelName returns a model or an adapter of the request that the service lacks, or "". SGLang would
// reload an unloaded adapter that lora_path names.
func (ex *exchange) unknownModelName() string {
	w, req := ex.route, &ex.modelReq
	if !w.knowsModel(req.Model) {
		return req.Model
	}
	for _, name := range append(slices.Clip(req.AdapterList), req.AdapterPath) {
		if name != "" && w.engine.QualifiedAdapters && !w.hasAdapter(name) {
			return name
		}
	}
	return ""
}

// selectAdapter sets the adapter that the request needs, if there is one.
func (ex *exchange) selectAdapter() error {
	if err := ex.checkModelName(); err != nil {
		return err
	}
	w, req := ex.route, &ex.modelReq
	named := w.adapterForModel(req.Model)
	name := cmp.Or(named, req.AdapterPath)
	if name == "" && len(req.AdapterList) > 0 {
		name = req.AdapterList[0]
	}
	if ex.pickReq.Adapter = name; name == "" {
		return nil
	}
	m, _ := w.svc.models.combined.Load().adapter(name)
	engine, route := w.engine, ex.engineRoute
	if !engine.IsKnown() { // the model list identifies an engine that a script starts
		engine = inference.ByName(m.OwnedBy)
		route, _ = engine.FindRoute(string(ex.c.req.Method), ex.endpoint)
	}
	switch {
	case route.Class == inference.Inference && route.Adapter == inference.AdapterIgnored:
		return adapterIgnoredError(engine, ex.endpoint, name)
	case !engine.QualifiedAdapters:
		return nil
	case named != "" && (req.AdapterPath != "" && req.AdapterPath != named || len(req.AdapterList) > 0):
		return openai.InvalidRequestf("lora_path", "model selects the adapter %q, but lora_path selects other adapters; remove lora_path", named)
	case len(req.AdapterList) > 0: // an adapter in the model would override the list
		return nil
	}
	base := m.Parent
	if base == "" { // no replica has run yet; the engine ignores the part before the colon
		base, _, _ = strings.Cut(w.Models[0], ":")
	}
	if !req.CanReplaceModel() {
		if req.Model != name {
			return nil
		}
		return openai.InvalidRequestf("model", "in a multipart form, select the adapter as %s:%s", base, name)
	}
	ex.adapterModel, ex.addsAdapterPath = base+":"+name, req.AdapterPath == "" && route.Adapter == inference.AdapterByPath
	return nil
}

func adapterIgnoredError(engine *inference.Engine, endpoint, adapter string) error {
	return &openai.Error{Status: 400, Type: openai.TypeInvalidRequest, Code: "adapter_not_supported", Param: "model",
		Message: fmt.Sprintf("%s ignores adapters at %s, and would answer with the base model instead of %q; use another endpoint, such as /v1/chat/completions", engine.Name, endpoint, adapter)}
}

// appendReplicasWithoutAdapter appends the replicas that lack the adapter to a copy of ids. If no replica
// has the adapter, it appends nothing, so that an engine answers the request with its own error. s.mu
// must be held.
func (s *service) appendReplicasWithoutAdapter(ids []string, adapter string) []string {
	if adapter == "" || !s.hasReplicaWithAdapter(adapter) {
		return ids
	}
	ids = slices.Clip(ids)
	for _, e := range s.route.GetEndpoints() {
		if !s.replicaHasAdapter(e.JobId, adapter) {
			ids = append(ids, e.JobId)
		}
	}
	return ids
}

// hasReplicaWithAdapter reports whether a replica that accepts requests has the adapter. s.mu must be
// held.
func (s *service) hasReplicaWithAdapter(adapter string) bool {
	for _, e := range s.route.GetEndpoints() {
		if (e.Ready || s.readyReplicas == 0) && !e.Retires && s.replicaHasAdapter(e.JobId, adapter) {
			return true
		}
	}
	return false
}

// replicaHasAdapter reports whether the replica has the adapter. Until its list is known, a replica is
// assumed to have the adapters of the service's command. s.mu must be held.
func (s *service) replicaHasAdapter(id, adapter string) bool {
	r := s.replicas[id]
	if r == nil || !r.wasReady {
		return false
	}
	_, loaded := r.models.list.adapter(adapter)
	return loaded || r.models.list == nil && slices.Contains(s.route.Adapters, adapter)
}

// forgetAdapter records that r lacks the adapter, and reports whether another replica has the adapter.
func (s *service) forgetAdapter(r *replica, adapter string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var models []openai.EngineModel
	if r.models.list != nil {
		models = slices.DeleteFunc(slices.Clone(r.models.list.models), func(m openai.EngineModel) bool { return m.ID == adapter })
	}
	r.models.list, r.models.fetchedAt = newModelList(models), time.Time{} // the status may have had another cause
	return s.hasReplicaWithAdapter(adapter)
}
