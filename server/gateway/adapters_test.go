package gateway

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// adapterEngine imitates how vLLM loads and selects LoRA adapters. It answers with the requested
// model.
type adapterEngine struct{ adapters sync.Map }

func (e *adapterEngine) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	var body struct {
		Model string
		Name  string `json:"lora_name"`
	}
	_ = json.NewDecoder(req.Body).Decode(&body)
	switch req.URL.Path {
	case "/v1/models":
		list := `{"data":[{"id":"base"}`
		for name := range e.adapters.Range {
			list += fmt.Sprintf(`,{"id":%q,"parent":"base"}`, name)
		}
		_, _ = io.WriteString(w, list+"]}")
	case "/v1/load_lora_adapter":
		e.adapters.Store(body.Name, true)
	default:
		if _, loaded := e.adapters.Load(body.Model); !loaded && body.Model != "base" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, body.Model)
	}
}

func TestAdapterRequestsGoToReplicasThatHaveAdapter(t *testing.T) {
	r := startTestGateway(t)
	engines := make([]adapterEngine, 3)
	var addrs []string
	for i := range engines {
		addrs = append(addrs, startHTTPEngine(t, engines[i].ServeHTTP))
	}
	r.addService("base", &pb.ServiceSpec{Engine: "vllm", Traffic: &pb.TrafficSpec{Concurrency: 2}}, addrs...)
	r.sendRequest("GET", "/v1/models", "") // caches the lists without the adapter
	requireAnswers := func(when, path string) {
		t.Helper()
		var wg sync.WaitGroup
		for range 12 {
			wg.Go(func() {
				if status, _, body := r.sendRequest("POST", path, `{"model":"sql"}`); status != 200 || body != "sql" {
					t.Errorf("%s: POST %s for adapter sql returned %d %q, want 200 \"sql\"", when, path, status, body)
				}
			})
		}
		wg.Wait()
	}
	if status, _, body := r.sendRequest("POST", "/services/base/v1/load_lora_adapter", `{"lora_name":"sql"}`); status != 200 {
		t.Fatalf("POST load_lora_adapter returned %d %s, want 200", status, body)
	}
	requireAnswers("on one replica", "/v1/completions")
	requireAnswers("on one replica", "/services/base/v1/completions")

	for i := range engines {
		engines[i].adapters.Store("sql", true)
	}
	r.table.Load().services["base-1"].expireModelLists()
	requireAnswers("on all replicas", "/v1/completions")
	engines[0].adapters.Delete("sql")
	engines[1].adapters.Delete("sql")
	requireAnswers("unloaded without the gateway's knowledge", "/v1/completions")

	engines[2].adapters.Delete("sql")
	if resp, body := r.postChatCompletion("sql", ""); resp.StatusCode != 404 {
		t.Errorf("a request for an adapter that every replica unloaded returned %d %s, want 404", resp.StatusCode, body)
	}
}

// TestSGLangAdapterIsSelectedWithBaseModel checks that SGLang never gets an adapter's bare name,
// which it would answer with the base model.
func TestSGLangAdapterIsSelectedWithBaseModel(t *testing.T) {
	for engine, owner := range map[string]string{"sglang": "", "": "sglang"} {
		r := startTestGateway(t)
		r.addService("chat", &pb.ServiceSpec{Engine: engine}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			if req.URL.Path == "/v1/models" {
				fmt.Fprintf(w, `{"data":[{"id":"org/m:8b"},{"id":"sql","parent":"org/m:8b","owned_by":%q}]}`, owner)
				return
			}
			body, _ := io.ReadAll(req.Body)
			_, _ = w.Write(body)
		}))
		for _, c := range [][3]string{
			{"/services/chat/v1/completions", `{"model":"sql"}`, `{"model":"org/m:8b:sql"}`},
			{"/v1/chat/completions", `{"n": 1, "model": "sql" , "x":"sql"}`, `{"n": 1, "model": "org/m:8b:sql" , "x":"sql"}`},
			{"/v1/completions", `{"model":"chat:sql"}`, `{"model":"org/m:8b:sql"}`},
			{"/v1/completions", `{"model":"org/m:8b:sql"}`, `{"model":"org/m:8b:sql"}`},
			{"/v1/score", `{"model":"chat","lora_path":"sql"}`, `{"model":"org/m:8b:sql","lora_path":"sql"}`},
			{"/generate", `{"model":"sql"}`, `{"model":"org/m:8b:sql","lora_path":"sql"}`},
			{"/generate", `{"lora_path":"sql"}`, `{"lora_path":"sql"}`},
		} {
			if status, _, got := r.sendRequest("POST", c[0], c[1]); status != 200 || got != c[2] {
				t.Errorf("engine %q: POST %s with body %s reached the engine as %s (status %d), want %s",
					engine, c[0], c[1], got, status, c[2])
			}
		}
		if status, _, got := r.sendRequest("POST", "/v1/responses", `{"model":"sql"}`); status != 400 || !strings.Contains(got, "adapter_not_supported") {
			t.Errorf("engine %q: POST /v1/responses for an adapter returned %d %s, want 400 adapter_not_supported", engine, status, got)
		}
	}
}

func TestRequestForAdapterStartsServiceThatScaledToZero(t *testing.T) {
	r := startTestGateway(t)
	r.routes.Routes = []*pb.ServiceRoute{{JobId: "m-1", Name: "m", Queue: "default", Models: []string{"base"}, Adapters: []string{"sql"}, Service: &pb.ServiceSpec{Engine: "vllm", ReplicasMax: 1}}}
	r.publishRoutes()
	if _, _, list := r.sendRequest("GET", "/v1/models", ""); !strings.Contains(list, `"id":"sql"`) {
		t.Errorf("GET /v1/models returned %s, want adapter sql listed while the service is scaled to zero", list)
	}
	answer := make(chan string)
	go func() { _, body := r.postChatCompletion("sql", ""); answer <- body }()
	r.waitForQueuedRequest()
	var engine adapterEngine
	engine.adapters.Store("sql", true)
	awake := proto.CloneOf(r.routes.Routes[0])
	awake.Endpoints = []*pb.Endpoint{{JobId: "m-1_0", Addr: startHTTPEngine(t, engine.ServeHTTP), Ready: true}}
	r.routes.Routes = []*pb.ServiceRoute{awake}
	r.publishRoutes()
	if got := <-answer; got != "sql" {
		t.Errorf("the adapter request returned %q after the service scaled up, want \"sql\"", got)
	}
}
