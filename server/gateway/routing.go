package gateway

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"llmos/proto/inference"
	"llmos/server/gateway/balance"
	"llmos/server/gateway/batch"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
	"llmos/server/gateway/routes"
)

const (
	apiPathPrefix     = "/v1/"
	modelsPath        = "/v1/models"
	responsesPath     = "/v1/responses"
	realtimePath      = "/v1/realtime"
	tokenizerInfoPath = "/tokenizer_info"
	servicePathPrefix = "/services/"
	healthPath        = "/health"
	maxModelsInError  = 20 // model names listed in a model_not_found error
)

// routeRequest dispatches the request to a handler based on the path. The caller must send a
// returned *openai.Error to the client.
func (ex *exchange) routeRequest() error {
	path, _, _ := bytes.Cut(ex.c.req.Target, []byte("?"))
	if err := ex.c.checkEncrypted(); err != nil && string(path) != healthPath { // a health check needs no key
		return err
	}
	if isPreflight(&ex.c.req) && !(bytes.HasPrefix(path, []byte(servicePathPrefix)) && ex.c.needsNoKey()) {
		return ex.servePreflight() // a preflight has no API key, so only keyless local ones reach the service
	}
	p := string(path)
	if p == healthPath {
		return ex.c.writeResponse(200, "text/plain", []byte("ok\n"))
	}
	if strings.HasPrefix(p, servicePathPrefix) {
		return ex.servePlainService(p)
	}
	enginePath, modelOptional := openai.ResolveEnginePath(p)
	if enginePath == "" {
		return notFoundError("", "unknown path %s; use a model endpoint such as %schat/completions, or use %sNAME/ for other services", path, apiPathPrefix, servicePathPrefix)
	}
	if enginePath != p {
		ex.c.req.Target = append([]byte(enginePath), ex.c.req.Target[len(path):]...)
	}
	if enginePath == modelsPath || strings.HasPrefix(enginePath, modelsPath+"/") {
		name, err := url.PathUnescape(strings.TrimPrefix(enginePath[len(modelsPath):], "/")) // clients encode the slash in org/model as %2F
		if err != nil {
			return &openai.Error{Status: 400, Type: openai.TypeInvalidRequest, Param: "model", Message: "invalid request URL: " + err.Error()}
		}
		return ex.serveModelList(name)
	}
	if batch.HandlesPath(enginePath) {
		return ex.serveFilesAndBatches()
	}
	return ex.serveModelRequest(enginePath, modelOptional)
}

// servePreflight responds to a CORS preflight request.
func (ex *exchange) servePreflight() error {
	if ex.g.cors.allowOriginValue(ex.c.req.Origin) == "" {
		return &openai.Error{Status: 403, Type: openai.TypePermission, Message: fmt.Sprintf("the origin %s is not allowed to use this gateway; an administrator can allow the origin with --gateway-origins", ex.c.req.Origin)}
	}
	return ex.c.writeResponse(204, "", nil, preflightHeaders(&ex.c.req)...)
}

func notFoundError(code, format string, args ...any) *openai.Error {
	return &openai.Error{Status: 404, Type: openai.TypeInvalidRequest, Code: code, Message: fmt.Sprintf(format, args...)}
}

// serveModelRequest handles the OpenAI endpoints and engine-specific endpoints. The model name in
// the request body selects the service.
func (ex *exchange) serveModelRequest(path string, modelOptional bool) error {
	ex.isModelAPI = true
	t := ex.g.table.Load()
	var err error
	if ex.caller, err = ex.g.authenticate(t, ex.c); err != nil {
		return err
	}
	if strings.Contains(path, "//") || strings.Contains(path, "/.") || strings.Contains(path, "%") {
		return notFoundError("", "unknown path %s", path) // an engine could normalize this to a different path
	}
	if string(ex.c.req.Method) == "GET" && (len(ex.c.req.Upgrade) > 0 || path == tokenizerInfoPath) {
		return ex.serveModelInQuery(t, path)
	}
	if id := responseIDFromPath(path); id != "" {
		return ex.serveStoredResponse(t, id)
	}
	if string(ex.c.req.Method) != "POST" {
		return openai.UnsupportedEndpointErrorOr(path, &openai.Error{Status: 405, Type: openai.TypeInvalidRequest, Message: "method not allowed: model endpoints require POST"})
	}
	if err := ex.readFullBody(t.largestBodyLimit); err != nil {
		return err
	}
	if err := ex.decompressBody(t.largestBodyLimit); err != nil {
		return err
	}
	ex.modelReq, err = ex.parseModelRequest()
	if modelOptional && errors.Is(err, openai.ErrNoModel) {
		if ex.modelReq.Model = t.soleModel(ex.caller, isOpenAICompatible); ex.modelReq.Model != "" {
			err = nil
		}
	}
	if errors.Is(err, openai.ErrNoModel) {
		err = openai.UnsupportedEndpointErrorOr(path, err)
	}
	if err != nil {
		return err
	}
	if ex.route = ex.findModelRoute(t); ex.route == nil {
		return ex.modelNotFoundError(t)
	}
	if ex.engineRoute, _ = ex.route.engine.FindRoute("POST", path); ex.route.engine.IsKnown() && ex.engineRoute.NeedsControlRight() {
		return ex.forwardControlRequest("")
	}
	ex.endpoint = path
	return ex.forwardModelRequest()
}

func isOpenAICompatible(e *inference.Engine) bool { return e.OpenAICompatible }

// forwardModelRequest forwards a model request whose body has been parsed and whose route is known.
func (ex *exchange) forwardModelRequest() error {
	if limit := maxBodyBytes(ex.route.Service); int64(len(ex.body)) > limit {
		return bodyTooLargeError(limit)
	}
	ex.pickReq = balance.Request{Tokens: ex.modelReq.EstimatePromptTokens()}
	if err := ex.selectAdapter(); err != nil {
		return err
	}
	if err := ex.checkRateLimits(); err != nil {
		return err
	}
	ex.storesResponse = ex.modelReq.Store || ex.endpoint == responsesPath
	if at, ok := ex.g.storedResponses.lookup(ex.modelReq.PreviousResponseID); ok && at.serviceID == ex.route.JobId {
		ex.pickReq.Pin = at.replicaPin
	}
	if usesPrefixAffinity(ex.route.Service) {
		ex.pickReq.Blocks = balance.HashPromptBlocks(ex.modelReq.Prompt)
		ex.pickReq.Conversation = balance.HashConversation(ex.modelReq.Opening())
		ex.pickReq.HistoryTokens = ex.modelReq.EstimateHistoryTokens()
	}
	err := ex.forwardWithRetries()
	if err != nil && ex.replica == nil { // no engine has seen the prompt
		ex.chargeRateLimits(time.Now().Unix(), routes.Usage{Tokens: -int64(ex.pickReq.Tokens)})
	}
	return err
}

// serveModelInQuery handles the model endpoints without a request body: WebSockets, such as
// /v1/realtime?model=NAME, and the description of the tokenizer.
func (ex *exchange) serveModelInQuery(t *routingTable, path string) error {
	_, query, _ := strings.Cut(string(ex.c.req.Target), "?")
	values, err := url.ParseQuery(query)
	if err == nil && !values.Has("model") {
		suitable := isOpenAICompatible
		switch path {
		case responsesPath:
			return noResponsesWebSocketError()
		case realtimePath: // vLLM's clients name the model only in their first message
			suitable = func(e *inference.Engine) bool { return e.Realtime }
		}
		if model := t.soleModel(ex.caller, suitable); model != "" {
			values.Set("model", model)
		}
	}
	if err != nil || len(values["model"]) != 1 {
		return openai.InvalidRequestf("model", "the URL must select one model: add ?model=NAME, or use %sNAME%s", servicePathPrefix, path)
	}
	if err := ex.readFullBody(maxBufferedBytes); err != nil {
		return err
	}
	ex.isModelAPI, ex.modelReq.Model = false, values.Get("model")
	if ex.route = ex.findModelRoute(t); ex.route == nil {
		return ex.modelNotFoundError(t)
	}
	if path == responsesPath && ex.route.engine.IsKnown() {
		return noResponsesWebSocketError()
	}
	if ex.engineRoute, _ = ex.route.engine.FindRoute("GET", path); ex.route.engine.IsKnown() && ex.engineRoute.NeedsControlRight() {
		return ex.forwardControlRequest("")
	}
	ex.pickReq.Adapter = ex.route.adapterForModel(ex.modelReq.Model)
	if ex.pickReq.Adapter != "" && ex.engineRoute.Class == inference.Inference && ex.engineRoute.Adapter == inference.AdapterIgnored {
		return adapterIgnoredError(ex.route.engine, path, ex.pickReq.Adapter)
	}
	if err := ex.checkRateLimits(); err != nil {
		return err
	}
	return ex.forwardWithRetries()
}

// noResponsesWebSocketError has the status on which clients such as Codex fall back to HTTP at once.
func noResponsesWebSocketError() error {
	return &openai.Error{Status: 426, Type: openai.TypeInvalidRequest, Message: "the Responses API is not available over a WebSocket; use POST " + responsesPath}
}

func (ex *exchange) findModelRoute(t *routingTable) *route {
	if w := t.routeForModel(ex.modelReq.Model, ex.caller); w != nil {
		return w
	}
	if w := ex.g.routeForAdapter(t, ex.modelReq.Model, ex.caller); w != nil {
		return w
	}
	return lookupOrWaitForRoutes(ex.g, t, ex.modelReq.Model, func(t *routingTable) *route {
		if w := t.routeForModel(ex.modelReq.Model, ex.caller); w != nil {
			return w
		}
		return t.routeForCachedAdapter(ex.modelReq.Model, ex.caller)
	})
}

func (ex *exchange) parseModelRequest() (openai.ModelRequest, error) {
	for _, f := range ex.c.req.Fields {
		if f.Kind == http1.FieldContentType && hasPrefixFold(f.Value, "multipart/form-data") {
			return openai.ParseMultipartRequest(string(f.Value), ex.body)
		}
	}
	return openai.ParseJSONRequest(ex.body)
}

// modelNotFoundError returns a 404 error that lists the models available to the caller.
func (ex *exchange) modelNotFoundError(t *routingTable) error {
	return modelNotFoundError(ex.modelReq.Model, t.modelNames(ex.caller))
}

func modelNotFoundError(model string, names []string) error {
	if len(names) == 0 {
		e := notFoundError("model_not_found", "the model %q does not exist; no models are available", model)
		e.Param = "model"
		return e
	}
	more := ""
	if len(names) > maxModelsInError {
		names, more = names[:maxModelsInError], " and others"
	}
	e := notFoundError("model_not_found", "the model %q does not exist; available models: %s%s", model, strings.Join(names, ", "), more)
	e.Param = "model"
	return e
}

// serveModelList responds with the named model, or with all available models if name is empty.
func (ex *exchange) serveModelList(name string) error {
	t := ex.g.table.Load()
	client, err := ex.g.authenticate(t, ex.c)
	if err != nil {
		return err
	}
	return ex.writeModelList(ex.g.availableModels(t, client), name)
}

// serveServiceModelList is like serveModelList for the models of the service in the path. The engine's own
// list would show node paths, and could lack some of the service's names.
func (ex *exchange) serveServiceModelList(name string) error {
	ex.g.refreshModelLists(ex.route.svc, modelListTTL)
	ex.status = 200
	return ex.writeModelList(ex.route.models(), name)
}

func (ex *exchange) writeModelList(models map[string]availableModel, name string) error {
	describe := func(name string) openai.Model {
		o := models[name]
		return openai.Model{ID: name, Object: "model", Created: o.route.SubmittedMs / 1000, OwnedBy: o.route.Queue, MaxLen: o.maxLen, Parent: o.parent}
	}
	var response any
	if name == "" {
		all := make([]openai.Model, 0, len(models))
		for _, n := range slices.Sorted(maps.Keys(models)) {
			all = append(all, describe(n))
		}
		response = openai.ModelList{Object: "list", Data: all}
	} else if models[name].route != nil {
		response = describe(name)
	} else {
		return modelNotFoundError(name, slices.Sorted(maps.Keys(models)))
	}
	b, err := json.Marshal(response)
	if err != nil {
		return err
	}
	return ex.c.writeResponse(200, "application/json", append(b, '\n'))
}

func bodyTooLargeError(limit int64) error {
	return &openai.Error{Status: 413, Type: openai.TypeInvalidRequest, Code: "request_too_large", Message: fmt.Sprintf("the request body is larger than the limit of %d bytes", limit)}
}
