package gateway

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestClientsSeeOnlyServiceModelNames uses the behavior of SGLang 1.0.1 without
// --served-model-name.
func TestClientsSeeOnlyServiceModelNames(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{Engine: "sglang"}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		var body struct{ Model string }
		_ = json.NewDecoder(req.Body).Decode(&body)
		w.Header().Set("Content-Type", "application/json")
		switch {
		case req.URL.Path == "/v1/models":
			_, _ = io.WriteString(w, `{"data":[{"id":"/data/m","root":"/data/m","parent":null},{"id":"sql","root":"/data/sql","parent":"/data/m"}]}`)
		case req.URL.Path == "/api/tags":
			_, _ = io.WriteString(w, `{"models":[{"name":"/data/m","model":"/data/m"}]}`)
		case req.URL.Path == "/v1/responses" && body.Model != "/data/m":
			w.WriteHeader(http.StatusNotFound)
		case req.URL.Path == "/api/show":
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, `{"message":"1 validation error:\n  File \"/data/env/sglang/http_server.py\", line 2304\n    POST /api/show"}`)
		case req.URL.Path == "/api/chat":
			_, _ = io.WriteString(w, `{"model":"/data/m"}`)
		default:
			fmt.Fprintf(w, `{"model":%q,"text":%q}`, body.Model, `"model":"/data/m"`)
		}
	}))
	const text = `,"text":"\"model\":\"/data/m\""}`
	for _, c := range []struct {
		request, model string
		status         int
		want           string
	}{
		{"POST /v1/responses", "m", 200, `{"model":"m"` + text},
		{"POST /v1/completions", "sql", 200, `{"model":"sql"` + text},
		{"POST /services/m/api/chat", "m", 200, `{"model":"m"}`},
		{"POST /services/m/api/chat", "sql", 400, "adapter_not_supported"},
		{"POST /services/m/v1/completions", "typo", 404, "available models: m, sql"},
		{"POST /services/m/api/show", "m", 400, `File \"http_server.py\", line 2304\n    POST /api/show"}`},
		{"GET /services/m/api/tags", "", 200, `{"models":[{"name":"m","model":"m"}]}`},
		{"GET /services/m/v1/models", "", 200, `{"id":"sql","object":"model","created":0,"owned_by":"default","parent":"m"}`},
		{"GET /services/m/v1/models/typo", "", 404, "available models: m, sql"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		if status, _, got := r.sendRequest(method, path, fmt.Sprintf(`{"model":%q}`, c.model)); status != c.status || !strings.Contains(got, c.want) {
			t.Errorf("%s for model %q returned %d %s, want %d with %s", c.request, c.model, status, got, c.status, c.want)
		}
	}
}

func TestAdapterPathIsCheckedAndRouted(t *testing.T) {
	r := startTestGateway(t)
	replica := func(adapters string) string {
		return startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			if req.URL.Path == "/v1/models" {
				body = []byte(`{"data":[{"id":"m"}` + adapters + `]}`)
			} else if adapters == "" {
				w.WriteHeader(http.StatusBadRequest)
			}
			_, _ = w.Write(body)
		})
	}
	r.addService("m", &pb.ServiceSpec{Engine: "sglang"}, replica(""), replica(`,{"id":"sql","parent":"m"}`), replica(""))
	for range 5 {
		for body, want := range map[string]int{
			`{"model":"m","lora_path":[null,"sql","sql"]}`: 200, `{"lora_path":"unloaded"}`: 404, `{"lora_path":["sql","unloaded"]}`: 404, `{"model":"sql","lora_path":[null,"sql"]}`: 400,
		} {
			if status, _, got := r.sendRequest("POST", "/generate", body); status != want || status == 200 && got != body {
				t.Errorf("POST /generate with body %s returned %d %s, want status %d", body, status, got, want)
			}
		}
	}
}

func TestGatewayFollowsRenamedEngineModel(t *testing.T) {
	r := startTestGateway(t)
	var version atomic.Int32
	r.addService("m", &pb.ServiceSpec{Engine: "sglang"}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		var body struct{ Model string }
		_ = json.NewDecoder(req.Body).Decode(&body)
		switch name := fmt.Sprint("/data/step-", version.Load()); {
		case req.URL.Path == "/v1/models":
			fmt.Fprintf(w, `{"data":[{"id":%q}]}`, name)
		case req.URL.Path == "/update_weights_from_disk":
			version.Add(1)
		case body.Model != name:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	ask := func() int { status, _, _ := r.sendRequest("POST", "/v1/responses", `{"model":"m"}`); return status }
	first := ask()
	r.sendRequest("POST", "/services/m/update_weights_from_disk", "{}")
	updated := ask()
	version.Add(1) // an update that bypasses the gateway costs one request
	ask()
	if last := ask(); first != 200 || updated != 200 || last != 200 {
		t.Errorf("requests before and after the engine renamed its model returned the statuses %d, %d and %d, want 200 each",
			first, updated, last)
	}
}

func TestNameReplacerIsIndependentOfParts(t *testing.T) {
	const text, want = `{"model":"/a:b","x":"/a"}{"model":"/a"}{"model":"/`, `{"model":"b","x":"/a"}{"model":"m"}{"model":"/`
	for size := 1; size <= len(text); size++ {
		var n nameReplacer
		n.add(`"model":`, "/a", "m")
		n.add(`"model":`, "/a:b", "b")
		var got []byte
		for from := 0; from < len(text); from += size {
			to := min(from+size, len(text))
			got = append(got, n.replace([]byte(text[from:to]), to == len(text))...)
		}
		if string(got) != want {
			t.Errorf("replacing the model name in parts of %d bytes produced %s, want %s", size, got, want)
		}
	}
}
