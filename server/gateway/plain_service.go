package gateway

import (
	"errors"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"

	"llmos/server/gateway/batch"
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
	endpoint, err := ex.normalizeEndpoint(target[len(ex.pathPrefix):])
	if err != nil {
		return err
	}
	switch engine := ex.route.engine; {
	case engine.IsControlRequest(string(ex.c.req.Method), endpoint):
		if err := ex.checkControlAccess(); err != nil {
			return err
		}
		// The request may load or unload an adapter, even if the gateway gets no response.
		ex.isControl = true
		defer ex.route.svc.expireModelLists()
	case engine.OpenAICompatible && endpoint == responsesPath && len(ex.c.req.Upgrade) > 0 && string(ex.c.req.Method) == "GET":
		return noResponsesWebSocketError()
	case engine.OpenAICompatible && responseIDFromPath(endpoint) != "":
		ex.isModelAPI = true
		return ex.serveStoredResponse(t, responseIDFromPath(endpoint))
	default:
		if ex.isModelAPI, err = ex.readServiceModelRequest(endpoint); err != nil {
			return err
		}
	}
	if ex.isModelAPI {
		return ex.forwardModelRequest()
	}
	return ex.forwardPlainRequest()
}

func (ex *exchange) forwardPlainRequest() error {
	if err := ex.checkRateLimits(); err != nil {
		return err
	}
	limit := maxBodyBytes(ex.route.Service)
	if ex.c.body.Length > limit {
		return bodyTooLargeError(limit)
	}
	if !ex.bodyComplete && !ex.c.body.Chunked && ex.c.body.Length <= maxBufferedBytes { // buffer a short body to allow retries
		if err := ex.readFullBody(limit); err != nil {
			return err
		}
	}
	return ex.forwardWithRetries()
}

// normalizeEndpoint returns the path that an engine could make of raw. The gateway decides on the
// result, so that a different spelling evades no limit.
func (ex *exchange) normalizeEndpoint(raw string) (string, error) {
	decoded, err := url.PathUnescape(raw)
	if err == nil {
		return path.Clean(decoded), nil
	}
	if ex.route.engine.IsKnown() {
		return "", openai.InvalidRequestf("", "invalid request URL: %v", err)
	}
	return raw, nil
}

// checkControlAccess returns an error unless the caller may use an engine's control endpoints.
func (ex *exchange) checkControlAccess() error {
	if ex.caller.key == nil || ex.caller.key.Control {
		return nil
	}
	return &openai.Error{Status: 403, Type: openai.TypePermission, Code: "control_not_allowed",
		Message: fmt.Sprintf("this API key is not allowed to use the control endpoints of %s; to create a key that is, run: llmos key create --control", ex.route.Name)}
}

// readServiceModelRequest reports whether a request under /services/NAME/ runs a model. If so, the body
// has been read and parsed. A service without a known engine can be any web application, so the body
// must then also look like a model request.
func (ex *exchange) readServiceModelRequest(endpoint string) (bool, error) {
	method, isEngine := string(ex.c.req.Method), ex.route.engine.OpenAICompatible
	if method != "POST" && (method != "PUT" || !isEngine) || ex.c.body.Length == 0 && !ex.c.body.Chunked {
		return false, nil
	}
	if isEngine {
		endpoint = ex.engineModelEndpoint(endpoint)
	} else if !openai.IsTextEndpoint(endpoint) || ex.c.body.Length > defaultMaxBodyBytes {
		endpoint = ""
	}
	if endpoint == "" {
		return false, nil
	}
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

// engineModelEndpoint returns the model endpoint of the service's engine that a path ends with, or "".
// An engine can be configured to accept a prefix before its paths.
func (ex *exchange) engineModelEndpoint(p string) string {
	for {
		if slices.Contains(ex.route.engine.ExtraModelPaths, p) {
			return p
		}
		if endpoint, _ := openai.ResolveEnginePath(p); endpoint != "" {
			if batch.HandlesPath(endpoint) {
				return ""
			}
			return endpoint
		}
		slash := strings.IndexByte(p[1:], '/')
		if slash < 0 {
			return ""
		}
		p = p[1+slash:]
	}
}
