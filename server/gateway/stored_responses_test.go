package gateway

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// startResponseStoringEngines starts n fake engines that each store responses in their own memory,
// as vLLM does.
func startResponseStoringEngines(t *testing.T, n int) (addrs []string) {
	for i := range n {
		var mu sync.Mutex
		made := map[string]bool{}
		addrs = append(addrs, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			body, _ := io.ReadAll(req.Body)
			id := strings.Split(strings.TrimPrefix(req.URL.Path, "/v1/responses"), "/")
			w.Header().Set("Content-Type", "application/json")
			_, after, goesOn := strings.Cut(string(body), `"previous_response_id":"`)
			switch {
			case goesOn && !made[strings.TrimRight(after, `"}`)], len(id) > 1 && !made[id[1]]:
				http.Error(w, "no such response", http.StatusNotFound)
			case len(id) > 1:
				fmt.Fprintf(w, `{"id":%q,"status":"%s by %d"}`, id[1], req.Method, i)
			default:
				id := fmt.Sprintf("resp_%d_%d", i, len(made))
				made[id] = true
				fmt.Fprintf(w, `{"id":%q,"object":"response"}`, id)
			}
		}))
	}
	return addrs
}

// TestStoredResponseLookupGoesToReplicaThatCreatedIt looks up stored responses through the gateway
// that created them, and through a gateway that has never seen them.
func TestStoredResponseLookupGoesToReplicaThatCreatedIt(t *testing.T) {
	addrs := startResponseStoringEngines(t, 3)
	made, other := startTestGateway(t), startTestGateway(t)
	for _, r := range []*testGateway{made, other} {
		r.addService("m", &pb.ServiceSpec{}, addrs...)
	}
	for range 6 {
		_, _, body := made.sendRequest("POST", "/v1/responses", `{"model":"m","input":"x","background":true}`)
		id := strings.Split(body, `"`)[3]
		by := strings.Split(id, "_")[1]
		for _, c := range [][2]string{{"GET", ""}, {"POST", "/cancel"}, {"DELETE", ""}} {
			for _, r := range []*testGateway{made, other} {
				if status, _, body := r.sendRequest(c[0], "/v1/responses/"+id+c[1], ""); status != 200 || !strings.Contains(body, c[0]+" by "+by) {
					t.Errorf("%s /v1/responses/%s%s returned %d %s, want 200 from replica %s", c[0], id, c[1], status, body, by)
				}
			}
		}
		if status, _, body := made.sendRequest("POST", "/v1/responses", `{"model":"m","previous_response_id":"`+id+`"}`); status != 200 {
			t.Errorf("POST /v1/responses with previous_response_id %s returned %d %s, want 200", id, status, body)
		}
	}
	if status, _, body := other.sendRequest("GET", "/v1/responses/nobody's", ""); status != 404 || !strings.Contains(body, "no such response") {
		t.Errorf("GET of an unknown stored response returned %d %s, want 404 \"no such response\"", status, body)
	}
}

// TestAlternativeAPIPathsAreMappedToEnginePaths covers paths without /v1, Azure-style paths, and
// engine endpoints that are not part of the OpenAI API.
func TestAlternativeAPIPathsAreMappedToEnginePaths(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) { _, _ = io.WriteString(w, req.RequestURI) }))
	for path, want := range map[string]string{
		"/chat/completions": "/v1/chat/completions", "/v1/chat/completions?a=1": "/v1/chat/completions?a=1", "/embeddings?a=1": "/v1/embeddings?a=1",
		"/openai/deployments/org%2Fm/chat/completions?api-version=1": "/v1/chat/completions?api-version=1", "/openai/v1/responses": "/v1/responses",
		"/openai/responses": "/v1/responses", "/tokenize": "/tokenize", "/v1/tokenize": "/tokenize", "/rerank": "/rerank", "/v1/rerank": "/v1/rerank", "/v2/rerank": "/v2/rerank", "/score": "/score",
	} {
		if status, _, body := r.sendRequest("POST", path, `{"model":"m"}`); status != 200 || body != want {
			t.Errorf("POST %s returned %d %s, want 200 %s", path, status, body, want)
		}
	}
	if status, _, body := r.sendRequest("GET", "/models", ""); status != 200 || !strings.Contains(body, `"m"`) {
		t.Errorf("GET /models returned %d %s, want 200 with model m", status, body)
	}
	if status, _, body := r.sendRequest("POST", "/tokenize", `{"content":"x"}`); status != 200 { // A llama.cpp tokenize request has no model field.
		t.Errorf("POST /tokenize without a model on a gateway with one model returned %d %s, want 200", status, body)
	}
	r.addService("n", &pb.ServiceSpec{}, "127.0.0.1:1")
	for path, want := range map[string]int{"/tokenize": 400, "/v1/completions": 400, "/other": 404} {
		if status, _, body := r.sendRequest("POST", path, `{"content":"x"}`); status != want {
			t.Errorf("POST %s without a model on a gateway with two models returned %d %s, want %d", path, status, body, want)
		}
	}
}

// TestResponsesAPIHelperEndpointsAreRoutedByModel covers paths under /v1/responses that do not
// refer to a stored response. They are routed by the model in the request body.
func TestResponsesAPIHelperEndpointsAreRoutedByModel(t *testing.T) {
	r := startTestGateway(t)
	for _, name := range []string{"m", "n"} {
		r.addService(name, &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) { fmt.Fprintf(w, "%s by %s", req.URL.Path, name) }))
	}
	for _, path := range []string{"/v1/responses/input_tokens", "/responses/compact"} {
		for _, model := range []string{"m", "n"} {
			want := "/v1" + strings.TrimPrefix(path, "/v1") + " by " + model
			if status, _, body := r.sendRequest("POST", path, `{"model":"`+model+`","input":"x"}`); status != 200 || body != want {
				t.Errorf("POST %s for model %s returned %d %q, want 200 %q", path, model, status, body, want)
			}
		}
	}
}

func TestStoredResponseIndexMapsIDsToReplicas(t *testing.T) {
	var b storedResponseIndex
	for text, id := range map[string]string{
		`{"id":"resp_1","object":"response"}`: "resp_1",
		"event: response.created\ndata: {\"type\":\"response.created\",\"response\":{\"id\" : \"resp_2\"}}\n\n": "resp_2",
	} {
		b.add([]byte(text), responseLocation{serviceID: id, replicaPin: 7})
		if p, ok := b.lookup(id); !ok || p.serviceID != id {
			t.Errorf("lookup(%s) = %v, %v, want the recorded service and true", id, p, ok)
		}
	}
	for _, text := range []string{"", `{"id"`, `{"id":7}`, `{"id":"a`, `{"id":"a\u0031"}`} {
		if id := firstJSONID([]byte(text)); id != "" {
			t.Errorf("firstJSONID(%s) = %q, want no ID", text, id)
		}
	}
	for i := range responsesPerGeneration {
		b.add(fmt.Appendf(nil, `{"id":"%d"}`, i), responseLocation{})
	}
	if _, ok := b.lookup("resp_1"); !ok {
		t.Error("lookup(resp_1) found nothing, want the stored response still indexed")
	}
	for path, id := range map[string]string{"/v1/responses/a": "a", "/v1/responses/a/cancel": "a", "/v1/chat/completions/c/messages": "c", "/v1/chat/completions": "", "/v1/responses": "", "/v1/responses/input_tokens": "", "/v1/responses/compact": ""} {
		if got := responseIDFromPath(path); got != id {
			t.Errorf("responseIDFromPath(%s) = %q, want %q", path, got, id)
		}
	}
}
