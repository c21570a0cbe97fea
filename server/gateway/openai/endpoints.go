package openai

import (
	"encoding/json"
	"path"
)

// Format is the wire format of an endpoint's responses.
type Format uint8

// Response formats.
const (
	FormatOpenAI   Format = iota
	FormatMessages        // Anthropic's Messages API
	FormatNative          // an engine's own generation endpoint
	FormatOllama          // a JSON object, or one JSON object per line
	FormatCohere
)

// FormatOf returns the format of an endpoint. endpoint is the engine's path.
func FormatOf(endpoint string) Format {
	switch endpoint {
	case "/v1/messages":
		return FormatMessages
	case "/generate", "/generate_stream", "/encode", "/classify", "/completion", "/completions", "/infill", "/vertex_generate":
		return FormatNative
	case "/api/chat", "/api/generate":
		return FormatOllama
	case "/cohere/v2/chat", "/v2/embed":
		return FormatCohere
	}
	return FormatOpenAI
}

// IsTextEndpoint reports whether endpoint is one of the main endpoints for text, which every compatible
// server implements with a JSON body.
func IsTextEndpoint(endpoint string) bool {
	switch endpoint {
	case "/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/responses", "/v1/messages":
		return true
	}
	return false
}

// IsGeneration reports whether an endpoint may sample its answer, so that two answers to one request
// can differ in length.
func IsGeneration(endpoint string) bool {
	switch path.Base(endpoint) {
	case ".", "embeddings", "embedding", "embed", "encode", "pooling", "classify", "score", "rerank", "reranking", "moderations",
		"tokenize", "detokenize", "tokenizer_info", "count_tokens", "input_tokens", "apply-template":
		return false
	}
	return true
}

// SingleTokenRequest returns the cheapest generation request for a server that implements endpoint. user
// identifies the request in the server's log.
func SingleTokenRequest(endpoint, model, user string) (target string, body []byte) {
	members := map[string]any{"model": model, "user": user}
	switch endpoint {
	case "/v1/chat/completions", "/v1/messages":
		members["messages"], members["max_tokens"] = []map[string]string{{"role": "user", "content": "Hi"}}, 1
	case "/v1/responses":
		members["input"], members["max_output_tokens"], members["store"] = "Hi", 1, false
	default:
		endpoint, members["prompt"], members["max_tokens"] = "/v1/completions", "Hi", 1
	}
	body, _ = json.Marshal(members) // cannot fail: only strings, numbers and booleans
	return endpoint, body
}
