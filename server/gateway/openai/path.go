package openai

import "strings"

const v1Prefix = "/v1"

// ResolveEnginePath maps a request path, without the query, to the path that engines expect. Many
// clients omit /v1, or add /v1 to an endpoint that does not have that prefix. enginePath is empty
// if path is not a model endpoint.
//
// modelOptional is true if the request body may omit the model. This applies to engine-specific
// endpoints, and to endpoints for which OpenAI has a default model.
func ResolveEnginePath(path string) (enginePath string, modelOptional bool) {
	if strings.HasPrefix(path, "//") { // the client's base URL ends with a slash
		path = "/" + strings.TrimLeft(path, "/")
	}
	if azure, ok := strings.CutPrefix(path, "/openai/"); ok { // Azure OpenAI clients, which also name the model in the body
		if deployment, ok := strings.CutPrefix(azure, "deployments/"); ok {
			_, azure, _ = strings.Cut(deployment, "/")
		}
		path = v1Prefix + "/" + strings.TrimPrefix(azure, "v1/")
	}
	under := path
	if strings.HasPrefix(path, v1Prefix+"/") {
		under = path[len(v1Prefix):]
	}
	first, _, _ := strings.Cut(under[1:], "/")
	if isSupportedEndpoint(first) {
		modelOptional = first == "moderations" || first == "images"
		if len(under) < len(path) {
			return path, modelOptional
		}
		return v1Prefix + path, modelOptional
	}
	switch first {
	case "tokenize", "detokenize", "tokenizer_info", "pooling", "classify", "generate", "encode", "completion", "embedding", "infill", "apply-template":
		return under, true
	case "score", "rerank", "reranking":
		return path, true
	}
	switch {
	case path == "/v2/rerank", path == "/inference/v1/generate":
		return path, true
	case len(under) < len(path):
		return path, false
	}
	return "", false
}

// isSupportedEndpoint reports whether engines or the gateway implement the OpenAI endpoints under
// /v1/part.
func isSupportedEndpoint(part string) bool {
	switch part {
	case "chat", "completions", "embeddings", "responses", "models", "audio", "images", "moderations", "messages", "realtime", "files", "batches":
		return true
	}
	return false
}

// UnsupportedEndpointErrorOr returns a 404 error if path is an unsupported endpoint under /v1.
// Otherwise, it returns fallback.
func UnsupportedEndpointErrorOr(path string, fallback error) error {
	part, _, _ := strings.Cut(strings.TrimPrefix(path, v1Prefix+"/"), "/")
	if !strings.HasPrefix(path, v1Prefix+"/") || isSupportedEndpoint(part) {
		return fallback
	}
	return &Error{Status: 404, Type: TypeInvalidRequest, Message: v1Prefix + "/" + part + " is not supported by this gateway; use a model endpoint such as /v1/chat/completions, or use /v1/files and /v1/batches for batch requests"}
}
