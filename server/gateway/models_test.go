package gateway

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestModelListIncludesContextLengthAndLoRAAdapters checks that /v1/models shows the context length
// and the adapters that an engine reports, and that a client can request an adapter as a model.
func TestModelListIncludesContextLengthAndLoRAAdapters(t *testing.T) {
	r := startTestGateway(t)
	r.addService("chat", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/v1/models" {
			_, _ = io.WriteString(w, `{"object":"list","data":[{"id":"/models/chat","max_model_len":4096,"parent":null},{"id":"sql","max_model_len":null,"parent":"/models/chat"}]}`)
			return
		}
		_, _ = io.Copy(w, req.Body)
	}))
	r.addService("web", &pb.ServiceSpec{}, startHTTPEngine(t, http.NotFound))
	_, _, list := r.sendRequest("GET", "/v1/models", "")
	for _, want := range []string{`{"id":"chat","object":"model","created":0,"owned_by":"default","max_model_len":4096}`, `"id":"sql"`, `"parent":"chat"`, `{"id":"web","object":"model","created":0,"owned_by":"default"}`} {
		if !strings.Contains(list, want) {
			t.Errorf("GET /v1/models lacks the entry %s; response: %s", want, list)
		}
	}
	if strings.Contains(list, "/models/chat") {
		t.Errorf("GET /v1/models returned %s, want the engine's own name /models/chat omitted", list)
	}
	if status, _, body := r.sendRequest("GET", "/v1/models/sql", ""); status != 200 || !strings.Contains(body, `"id":"sql"`) {
		t.Errorf("GET /v1/models/sql returned %d %s, want 200 with the adapter's ID", status, body)
	}
	if status, _, body := r.sendRequest("POST", "/v1/completions", `{"model":"sql"}`); status != 200 || body != `{"model":"sql"}` {
		t.Errorf("POST /v1/completions for adapter sql returned %d %s, want 200 with the unchanged body", status, body)
	}
}
