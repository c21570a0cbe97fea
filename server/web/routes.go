package web

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// apiPrefix is prepended to the paths in api.proto. Gateways serve the OpenAI API under /v1/, and
// users may put both APIs behind one host name.
const apiPrefix = "/api"

// route maps an HTTP method and path to an RPC method.
type route struct {
	method     string
	path       string // with field names in braces, such as /api/v1/jobs/{job_id}:stop
	fullMethod string // gRPC method name
	rpc        protoreflect.MethodDescriptor
	hasBody    bool // the request message is read from the body instead of the query
}

// buildRouteTable returns the routes defined by the HTTP annotations of all services, sorted by
// path.
func buildRouteTable() (table []*route) {
	protoregistry.GlobalFiles.RangeFilesByPackage(pb.File_llmos_v1_api_proto.Package(), func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for k := range service.Methods().Len() {
				if r := routeFromAnnotation(service, service.Methods().Get(k)); r != nil {
					table = append(table, r)
				}
			}
		}
		return true
	})
	slices.SortFunc(table, func(a, b *route) int { return strings.Compare(a.path+" "+a.method, b.path+" "+b.method) })
	return table
}

// routeFromAnnotation returns the route of a method, or nil if the method has no HTTP annotation.
func routeFromAnnotation(service protoreflect.ServiceDescriptor, m protoreflect.MethodDescriptor) *route {
	rule, _ := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
	if rule == nil {
		return nil
	}
	r := &route{fullMethod: fmt.Sprintf("/%s/%s", service.FullName(), m.Name()), rpc: m, hasBody: rule.Body == "*"}
	switch p := rule.Pattern.(type) {
	case *annotations.HttpRule_Get:
		r.method, r.path = http.MethodGet, p.Get
	case *annotations.HttpRule_Post:
		r.method, r.path = http.MethodPost, p.Post
	case *annotations.HttpRule_Put:
		r.method, r.path = http.MethodPut, p.Put
	case *annotations.HttpRule_Patch:
		r.method, r.path = http.MethodPatch, p.Patch
	case *annotations.HttpRule_Delete:
		r.method, r.path = http.MethodDelete, p.Delete
	}
	r.path = apiPrefix + r.path
	return r
}

// muxPattern returns the route's http.ServeMux pattern. ServeMux cannot match a custom verb after a
// wildcard, as in {job_id}:stop. For such a path the pattern ends at the wildcard, and the verb is
// returned separately.
func (r *route) muxPattern() (pattern, verb string) {
	path := r.path
	if i := strings.LastIndex(path, "}:"); i >= 0 {
		path, verb = path[:i+1], path[i+2:]
	}
	return r.method + " " + path, verb
}

// pathParams returns the names of the fields in the route's path.
func (r *route) pathParams() (names []string) {
	for rest := r.path; ; {
		_, tail, found := strings.Cut(rest, "{")
		if !found {
			return names
		}
		name, after, _ := strings.Cut(tail, "}")
		names, rest = append(names, name), after
	}
}

// acceptsJobFile reports whether the request body may be a job file instead of JSON.
func (r *route) acceptsJobFile() bool { return r.hasBody && takesJobFile(r.rpc.Input()) }

// isLongRunning reports whether the route's RPC may take minutes.
func (r *route) isLongRunning() bool {
	call, _ := proto.GetExtension(r.rpc.Options(), pb.E_Call).(*pb.MethodCall)
	return call.GetTimeout() == pb.MethodCall_LONG
}

// isLogStream reports whether the route responds with task logs.
func (r *route) isLogStream() bool { return r.fullMethod == pb.ClusterService_ReadLogs_FullMethodName }

// registerRoutes registers all routes with ah.mux.
func (ah *apiHandler) registerRoutes() {
	byPattern := map[string]map[string]*route{}
	for _, r := range ah.routes {
		pattern, verb := r.muxPattern()
		if byPattern[pattern] == nil {
			byPattern[pattern] = map[string]*route{}
		}
		byPattern[pattern][verb] = r
	}
	for pattern, verbs := range byPattern {
		last := ""
		if strings.HasSuffix(pattern, "}") {
			last = pattern[strings.LastIndexByte(pattern, '{')+1 : len(pattern)-1]
		}
		ah.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			at, verb := r.PathValue(last), ""
			if i := strings.LastIndexByte(at, ':'); i >= 0 && verbs[at[i+1:]] != nil {
				verb = at[i+1:]
				r.SetPathValue(last, at[:i])
			}
			if found := verbs[verb]; found != nil {
				ah.serveRoute(w, r, found)
				return
			}
			ah.serveNotFound(w, r)
		})
	}
	ah.mux.HandleFunc("GET "+apiPrefix+"/openapi.json", ah.serveOpenAPI)
	for _, custom := range customRoutes {
		pattern, _ := (&route{method: http.MethodGet, path: apiPrefix + custom.path}).muxPattern()
		ah.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { custom.serve(ah, w, r) })
	}
}

// serveNotFound responds with 404, or with 405 if only the HTTP method is wrong. The hint lists
// similar routes.
func (ah *apiHandler) serveNotFound(w http.ResponseWriter, r *http.Request) {
	var near, methods []string
	head, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, apiPrefix+"/v1/"), "/")
	head, _, _ = strings.Cut(head, ":")
	for _, known := range ah.routes {
		if known.matchesPath(r.URL.Path) {
			methods = append(methods, known.method)
		}
		if rest := strings.TrimPrefix(known.path, apiPrefix+"/v1/"); rest == head || strings.HasPrefix(rest, head+"/") || strings.HasPrefix(rest, head+":") {
			near = append(near, known.method+" "+known.path)
		}
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no %s %s endpoint", r.Method, fault.Quoted(r.URL.Path))
	switch {
	case len(near) > 0:
		f.Hint("similar endpoints: %s", strings.Join(near, ", "))
	default:
		f.Hint("for the list of endpoints, see GET %s/openapi.json", apiPrefix)
	}
	if len(methods) > 0 {
		w.Header().Set("Allow", strings.Join(slices.Compact(slices.Sorted(slices.Values(methods))), ", "))
		writeErrorWithStatus(w, http.StatusMethodNotAllowed, f)
		return
	}
	writeErrorWithStatus(w, http.StatusNotFound, f)
}

// matchesPath reports whether path matches the route, ignoring the HTTP method.
func (r *route) matchesPath(path string) bool {
	own, asked := strings.Split(r.path, "/"), strings.Split(path, "/")
	if len(own) != len(asked) {
		return false
	}
	for i, part := range own {
		open := strings.IndexByte(part, '{')
		if open < 0 && part != asked[i] || open >= 0 && (asked[i] == "" || !strings.HasSuffix(asked[i], part[strings.IndexByte(part, '}')+1:])) {
			return false
		}
	}
	return true
}
