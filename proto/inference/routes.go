package inference

import (
	"path"
	"slices"
	"strings"
	"sync"
)

// RouteClass determines how the gateway handles an HTTP route of an engine.
type RouteClass uint8

// Route classes.
const (
	// Unclassified is the class of a route that the engine's table lacks. The gateway handles such a route
	// as a control route.
	Unclassified RouteClass = iota
	// Control routes change the engine's state, or reveal its configuration.
	Control
	// Inference routes use the model or its tokenizer. The gateway resolves the model name and counts the
	// tokens.
	Inference
	// Harmless routes report the engine's status and change nothing.
	Harmless
)

// AdapterSelection is the way in which a request to an inference route selects a LoRA adapter.
type AdapterSelection uint8

// Ways to select an adapter.
const (
	AdapterIgnored AdapterSelection = iota // the route always answers with the base model
	AdapterByModel                         // the member "model" selects the adapter
	AdapterByPath                          // the member "lora_path" selects the adapter
)

// Route describes an HTTP route of an engine.
type Route struct {
	Class           RouteClass
	Adapter         AdapterSelection // for inference routes
	Pauses, Resumes bool             // the route stops or continues generation
	ShowsModelPath  bool             // the answer can contain the model's path on the node
}

// NeedsControlRight reports whether only API keys with the control right may use the route.
func (r Route) NeedsControlRight() bool { return r.Class == Control || r.Class == Unclassified }

// routeGroup lists routes that have the same properties.
type routeGroup struct {
	Route
	methods string // separated by spaces; empty for all methods
	paths   string // separated by white space; a segment in braces matches any segment
}

// routePattern is one path of a routeGroup.
type routePattern struct {
	Route
	methods, segments []string
}

// routeIndex finds the patterns for a path. The patterns have the order of the groups.
type routeIndex struct {
	literal   map[string][]routePattern
	wildcards []routePattern
}

// indexRoutes returns a function that indexes the groups at its first call, because most commands need no
// routes. If several groups list a route, the first group applies.
func indexRoutes(groups func() []routeGroup) func() *routeIndex {
	return sync.OnceValue(func() *routeIndex {
		index := &routeIndex{literal: map[string][]routePattern{}}
		for _, g := range groups() {
			for p := range strings.FieldsSeq(g.paths) {
				pattern := routePattern{Route: g.Route, methods: strings.Fields(g.methods), segments: strings.Split(p, "/")}
				if strings.Contains(p, "{") {
					index.wildcards = append(index.wildcards, pattern)
				} else {
					index.literal[p] = append(index.literal[p], pattern)
				}
			}
		}
		return index
	})
}

func (p *routePattern) acceptsMethod(method string) bool {
	return len(p.methods) == 0 || slices.Contains(p.methods, method)
}

func (x *routeIndex) find(method, p string) Route {
	for _, pattern := range x.literal[p] {
		if pattern.acceptsMethod(method) {
			return pattern.Route
		}
	}
	segments := strings.Split(p, "/")
	matches := func(want, got string) bool { return want == got || strings.HasPrefix(want, "{") && got != "" }
	for _, pattern := range x.wildcards {
		if pattern.acceptsMethod(method) && slices.EqualFunc(pattern.segments, segments, matches) {
			return pattern.Route
		}
	}
	return Route{}
}

// FindRoute classifies a request to a known engine. p is the decoded path. endpoint is the part of p that
// names the route.
//
// An engine can be configured to accept a prefix before its paths. FindRoute therefore ignores a prefix before
// a path under /v1/. A path with an empty, "." or ".." segment is unclassified, because engines disagree on the
// meaning of such a path.
func (e *Engine) FindRoute(method, p string) (r Route, endpoint string) {
	if len(p) > 1 {
		p = strings.TrimSuffix(p, "/")
	}
	if e.routes == nil || p != path.Clean(p) {
		return Route{}, p
	}
	switch method {
	case "OPTIONS":
		return Route{Class: Harmless}, p
	case "HEAD":
		method = "GET"
	}
	r = e.routes().find(method, p)
	if at := strings.LastIndex(p, "/v1/"); r.Class == Unclassified && at > 0 {
		if r = e.routes().find(method, p[at:]); r.Class != Unclassified {
			return r, p[at:]
		}
	}
	return r, p
}
