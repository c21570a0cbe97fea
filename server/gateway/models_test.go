package gateway

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestModelListIncludesContextLengthAndLoRAAdapters checks that /v1/models shows the context length and
// the adapters that an engine reports, and that a client can request an adapter as a model.
func TestModelListIncludesContextLengthAndLoRAAdapters(t *testing.T) {
	r := newRig(t)
	r.service("chat", &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/v1/models" {
			_, _ = io.WriteString(w, `{"object":"list","data":[{"id":"/models/chat","max_model_len":4096,"parent":null},{"id":"sql","max_model_len":null,"parent":"/models/chat"}]}`)
			return
		}
		_, _ = io.Copy(w, req.Body)
	}))
	r.service("web", &pb.ServiceSpec{}, engineOf(t, http.NotFound))
	_, _, list := r.with("GET", "/v1/models", "")
	for _, pickReq := range []string{`{"id":"chat","object":"model","created":0,"owned_by":"default","max_model_len":4096}`, `"id":"sql"`, `"parent":"chat"`, `{"id":"web","object":"model","created":0,"owned_by":"default"}`} {
		if !strings.Contains(list, pickReq) {
			t.Errorf("%s is not in %s", pickReq, list)
		}
	}
	if strings.Contains(list, "/models/chat") {
		t.Errorf("the engine's own name is listed, too: %s", list)
	}
	if status, _, body := r.with("GET", "/v1/models/sql", ""); status != 200 || !strings.Contains(body, `"id":"sql"`) {
		t.Errorf("the adapter: %d %s", status, body)
	}
	if status, _, body := r.with("POST", "/v1/completions", `{"model":"sql"}`); status != 200 || body != `{"model":"sql"}` {
		t.Errorf("a request for the adapter: %d %s", status, body)
	}
}
