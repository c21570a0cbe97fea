package gateway

import (
	"errors"
	"net/url"
	"path"
	"strings"

	"llmos/proto/inference"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// servePlainService handles requests that name a service in the path. A request for
// /services/NAME/REST is forwarded to the service NAME as /REST.
func (ex *exchange) servePlainService(target string) error {
	name, _, hasSlash := strings.Cut(target[len(servicePathPrefix):], "/")
	ex.pathPrefix = ex.c.req.Target[:len(servicePathPrefix)+len(name)]
	t := ex.g.table.Load()
	var err error
	if ex.caller, err = ex.g.authenticate(t, ex.c); err != nil {
		return err
	}
	if ex.route = lookupOrWaitForRoutes(ex.g, t, name, func(t *routingTable) *route { return t.routeForService(name, ex.caller) }); ex.route == nil {
		return notFoundError("service_not_found", "the service %q does not exist", name)
	}
	if !hasSlash { // redirect, so that relative links in the service's pages resolve correctly
		location := append(ex.pathPrefix[:len(ex.pathPrefix):len(ex.pathPrefix)], '/')
		location = append(location, ex.c.req.Target[len(ex.pathPrefix):]...)
		return ex.c.writeResponse(308, "", nil, http1.Field{Name: []byte("Location"), Value: location})
	}
	if ex.route.engine.IsKnown() {
		return ex.serveEngineRoute(t, target[len(ex.pathPrefix):])
	}
	if endpoint := normalizeEndpoint(target[len(ex.pathPrefix):]); string(ex.c.req.Method) == "POST" && openai.IsTextEndpoint(endpoint) && ex.c.body.Length <= defaultMaxBodyBytes {
		return ex.forwardServiceRequest(endpoint)
	}
	return ex.forwardPlainRequest()
}

// serveEngineRoute handles a request to a known engine by the class of its route. raw is the path after
// /services/NAME.
func (ex *exchange) serveEngineRoute(t *routingTable, raw string) error {
	var replicaID string
	if rest, named := strings.CutPrefix(raw, replicaPathPrefix); named {
		var hasPath bool
		if replicaID, _, hasPath = strings.Cut(rest, "/"); !hasPath || replicaID == "" {
			return notFoundError("", "the URL must name a replica and a path; use %s", ex.replicaPathHint())
		}
		raw = rest[len(replicaID):]
		ex.pathPrefix = ex.c.req.Target[:len(ex.pathPrefix)+len(replicaPathPrefix)+len(replicaID)]
	}
	decoded, err := url.PathUnescape(raw)
	if err != nil {
		return openai.InvalidRequestf("", "invalid request URL: %v", err)
	}
	engine, method := ex.route.engine, string(ex.c.req.Method)
	var endpoint string
	ex.engineRoute, endpoint = engine.FindRoute(method, decoded)
	isModelList := engine.OpenAICompatible && method == "GET" && (endpoint == modelsPath || strings.HasPrefix(endpoint, modelsPath+"/"))
	switch {
	case replicaID != "" && ex.engineRoute.Class == inference.Inference:
		return openai.InvalidRequestf("", "an inference request cannot name a replica; use %s%s%s", servicePathPrefix, ex.route.Name, raw)
	case replicaID != "" && (ex.engineRoute.NeedsControlRight() || isModelList): // an engine's own list has node paths
		return ex.forwardControlRequest(replicaID)
	case replicaID != "":
		return ex.forwardToReplicas(replicaID)
	case isModelList:
		return ex.serveServiceModelList(strings.TrimPrefix(endpoint[len(modelsPath):], "/"))
	case engine.OpenAICompatible && endpoint == responsesPath && len(ex.c.req.Upgrade) > 0 && method == "GET":
		return noResponsesWebSocketError()
	case engine.OpenAICompatible && responseIDFromPath(endpoint) != "" && endpoint == path.Clean(endpoint):
		ex.isModelAPI = true
		return ex.serveStoredResponse(t, responseIDFromPath(endpoint))
	case ex.engineRoute.NeedsControlRight():
		return ex.forwardControlRequest("")
	case ex.engineRoute.Class == inference.Inference && (engine.OpenAICompatible || openai.IsTextEndpoint(endpoint)):
		return ex.forwardServiceRequest(endpoint)
	}
	return ex.forwardPlainRequest()
}

// forwardServiceRequest forwards a request to an endpoint that may run a model.
func (ex *exchange) forwardServiceRequest(endpoint string) (err error) {
	if ex.isModelAPI, err = ex.readServiceModelRequest(endpoint); err != nil {
		return err
	}
	if ex.isModelAPI {
		return ex.forwardModelRequest()
	}
	return ex.forwardPlainRequest()
}

func (ex *exchange) forwardPlainRequest() error {
	if err := ex.preparePlainRequest(); err != nil {
		return err
	}
	return ex.forwardWithRetries()
}

// preparePlainRequest checks the limits of a request that is not a model request.
func (ex *exchange) preparePlainRequest() error {
	if err := ex.checkRateLimits(); err != nil {
		return err
	}
	limit := maxBodyBytes(ex.route.Service)
	if ex.c.body.Length > limit {
		return bodyTooLargeError(limit)
	}
	if !ex.bodyComplete && !ex.c.body.Chunked && ex.c.body.Length <= maxBufferedBytes { // buffer a short body to allow retries
		return ex.readFullBody(limit)
	}
	return nil
}

// normalizeEndpoint returns the path that a server could make of raw. The gateway decides on the
// result, so that a different spelling evades no limit.
func normalizeEndpoint(raw string) string {
	if decoded, err := url.PathUnescape(raw); err == nil {
		return path.Clean(decoded)
	}
	return raw
}

// readServiceModelRequest reports whether a request under /services/NAME/ runs a model. If so, the body
// has been read and parsed. A service without a known engine can be any web application, so the body
// must then also look like a model request.
func (ex *exchange) readServiceModelRequest(endpoint string) (bool, error) {
	if string(ex.c.req.Method) == "GET" || ex.c.body.Length == 0 && !ex.c.body.Chunked {
		return false, nil
	}
	isEngine := ex.route.engine.OpenAICompatible
	limit := maxBodyBytes(ex.route.Service)
	if err := ex.readFullBody(limit); err != nil {
		return false, err
	}
	var req openai.ModelRequest
	err := ex.decompressBody(limit)
	if err == nil {
		req, err = ex.parseModelRequest()
	}
	if errors.Is(err, openai.ErrNoModel) && (isEngine || req.Prompt != nil && strings.HasSuffix(endpoint, "/completions")) {
		err = nil // the engine uses its only model
	}
	if err != nil && !isEngine {
		return false, nil
	}
	ex.endpoint, ex.modelReq = endpoint, req
	return err == nil, err
}
