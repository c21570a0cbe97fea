package openai

import (
	"encoding/json"
	"math"
	"slices"
	"time"
)

// Error types that OpenAI clients recognize.
const (
	TypeInvalidRequest = "invalid_request_error"
	TypePermission     = "permission_error"
	TypeRateLimit      = "rate_limit_error"
	TypeServerError    = "server_error"
)

// CodeRequestCrashesReplicas is the error code for a request that is rejected because it crashed
// replicas.
const CodeRequestCrashesReplicas = "request_ends_replicas"

// Error is an error in the OpenAI format, together with its HTTP status.
type Error struct {
	Status  int
	Type    string
	Code    string // machine-readable, such as "model_not_found"; encoded as null if empty
	Param   string // the invalid request parameter; encoded as null if empty
	Message string // human-readable description
	// RetryAfter is how long the client should wait before retrying. Zero omits the Retry-After
	// header.
	RetryAfter time.Duration
	// NoRetry means that a retry would fail in the same way. NoRetry sets X-Should-Retry: false,
	// because OpenAI clients otherwise retry server errors.
	NoRetry bool
}

func (e *Error) Error() string { return e.Message }

// RetryAfterSeconds returns RetryAfter rounded up to whole seconds, for the Retry-After header.
func (e *Error) RetryAfterSeconds() int64 { return int64(math.Ceil(e.RetryAfter.Seconds())) }

// JSON returns the response body: {"error": {"message", "type", "param", "code"}}.
func (e *Error) JSON() []byte {
	type shape struct {
		Message string  `json:"message"`
		Type    string  `json:"type"`
		Param   *string `json:"param"`
		Code    *string `json:"code"`
	}
	orNull := func(s string) *string {
		if s == "" {
			return nil
		}
		return &s
	}
	b, _ := json.Marshal(map[string]shape{"error": { // cannot fail: only strings
		Message: e.Message, Type: e.Type, Param: orNull(e.Param), Code: orNull(e.Code)}})
	return b
}

// ServerSentEvent encodes the error as an event, for ending a stream in format f that has already
// started.
func (e *Error) ServerSentEvent(f Format) []byte {
	if f != FormatMessages {
		return slices.Concat([]byte("data: "), e.JSON(), []byte("\n\n"))
	}
	// Anthropic's clients skip an event without a name.
	data, _ := json.Marshal(map[string]any{"type": "error", "error": map[string]string{"type": "api_error", "code": e.Code, "message": e.Message}}) // cannot fail: only strings
	return slices.Concat([]byte("event: error\ndata: "), data, []byte("\n\n"))
}
