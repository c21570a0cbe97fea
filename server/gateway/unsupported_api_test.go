package gateway

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestUnsupportedOpenAIEndpointsReturnClearError checks that the error says that the endpoint is
// unsupported, instead of asking for a model name or another HTTP method.
func TestUnsupportedOpenAIEndpointsReturnClearError(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) { _, _ = io.WriteString(w, req.RequestURI) }))
	for _, c := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"POST", "/v1/uploads", `{"bytes":1}`, 404, "/v1/uploads is not supported by this gateway"},
		{"GET", "/v1/vector_stores", "", 404, "/v1/vector_stores is not supported by this gateway"},
		{"GET", "/v1/fine_tuning/jobs?limit=1", "", 404, "/v1/fine_tuning is not supported by this gateway"},
		{"POST", "/v1/conversations", "{}", 404, "/v1/conversations is not supported by this gateway"},
		{"POST", "/v1/conversations", `{"model":"m"}`, 200, "/v1/conversations"}, // An engine may implement this endpoint.
		{"GET", "/v1/chat/completions", "", 405, "POST"},
		{"POST", "/v1/chat/completions", "{}", 400, "model"},
		{"POST", "/v1/moderations", `{"input":"x"}`, 200, "/v1/moderations"}, // OpenAI's moderation endpoint does not require a model.
		{"POST", "/v1/images/generations", `{"prompt":"x"}`, 200, "/v1/images/generations"},
		{"POST", "//v1/embeddings", `{"model":"m"}`, 200, "/v1/embeddings"}, // The client's base URL ends with a slash.
	} {
		if status, _, body := r.sendRequest(c.method, c.path, c.body); status != c.status || !strings.Contains(body, c.want) {
			t.Errorf("%s %s with body %s returned %d %s, want %d with %q", c.method, c.path, c.body, status, body, c.status, c.want)
		}
	}
}
