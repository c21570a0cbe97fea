package gateway

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
	"llmos/test/harness/wait"
)

// addAPIKey publishes a new API key and returns the value of its Authorization header.
func (r *testGateway) addAPIKey(change func(*pb.AccessKey)) (authorization string) {
	text, record := routes.NewAccessKey(bytes.Repeat([]byte{byte(len(r.routes.Keys) + 1)}, routes.KeyIDBytes+routes.KeySecretBytes))
	change(record)
	r.routes.Keys = append(r.routes.Keys, record)
	r.publishRoutes()
	return "Bearer " + text
}

// addEngineService publishes a service named m with the given engine and replica.
func (r *testGateway) addEngineService(engine string, e *pb.Endpoint) {
	e.JobId, e.Ready = "m-1_0", true
	r.routes.Routes = append(r.routes.Routes, &pb.ServiceRoute{JobId: "m-1", Name: "m", Queue: "default", Models: []string{"m"}, Service: &pb.ServiceSpec{Engine: engine}, Endpoints: []*pb.Endpoint{e}})
	r.publishRoutes()
}

const (
	messageStart = "event: message_start\ndata: {\"type\":\"message_start\",\"message\":{\"usage\":{\"input_tokens\":10,\"cache_read_input_tokens\":590,\"output_tokens\":0}}}\n\n"
	messageEnd   = "event: message_delta\ndata: {\"type\":\"message_delta\",\"usage\":{\"output_tokens\":5}}\n\nevent: message_stop\ndata: {\"type\":\"message_stop\"}\n\n"
)

func TestBrokenMessagesStreamEndsWithNamedErrorEvent(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n"
	const errorEvent = "event: error\ndata: " + `{"error":{"code":"replica_failed","message":"the replica closed the connection in the middle of the response","type":"api_error"},"type":"error"}` + "\n\n"
	chunked := head + fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(messageStart), messageStart)
	for name, c := range map[string][2]string{
		"connection breaks":         {chunked, messageStart + errorEvent},
		"body ends early":           {chunked + "0\r\n\r\n", messageStart + errorEvent},
		"unframed body ends early":  {head + "\r\n" + messageStart + "event: content_bl", messageStart + errorEvent},
		"unframed body is complete": {head + "\r\n" + messageStart + messageEnd, messageStart + messageEnd},
	} {
		r := startTestGateway(t)
		r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
			if req, err := http.ReadRequest(in); err == nil {
				_, _ = io.Copy(io.Discard, req.Body)
				_, _ = io.WriteString(nc, c[0])
			}
		}))
		for _, path := range []string{"/v1/messages", "/services/m/v1/messages"} {
			if _, _, got := r.sendRequest("POST", path, `{"model":"m","stream":true}`); got != c[1] {
				t.Errorf("%s: the stream from POST %s is %q, want %q", name, path, got, c[1])
			}
		}
	}
}

// TestTokenLimitAppliesToEveryModelEndpoint uses responses with 605 tokens and a limit of 1,000.
func TestTokenLimitAppliesToEveryModelEndpoint(t *testing.T) {
	addr := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		switch {
		case strings.HasSuffix(req.URL.Path, "/messages"):
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = io.WriteString(w, messageStart+messageEnd)
		case req.URL.Path == "/generate":
			_, _ = io.WriteString(w, `{"text":"a","meta_info":{"prompt_tokens":600,"completion_tokens":5}}`)
		default:
			_, _ = io.WriteString(w, `{"usage":{"prompt_tokens":600,"completion_tokens":5}}`)
		}
	})
	long := `{"model":"m","prompt":"` + strings.Repeat("word", 600) + `"}`
	for _, c := range [][3]string{
		{"", "/v1/completions", long},
		{"", "/v1/messages", `{"model":"m","stream":true}`},
		{"", "/services/m/v1/chat/completions", `{"model":"m"}`},
		{"", "/services/m/v1/chat/completions", `{"messages":[]}`},
		{"sglang", "/generate", `{"input_ids":[1,2]}`},
		{"sglang", "/services/m/generate", `{"text":"a"}`},
		{"vllm", "/inference/v1/generate", `{"token_ids":[1,2]}`},
		{"vllm", "/services/m/v1/%63ompletions", `{}`},
		{"vllm", "/services/m/api/v1/completions", `{}`},
		{"vllm", "/services/m/invocations", `{}`},
	} {
		r := startTestGateway(t)
		r.addService("m", &pb.ServiceSpec{Engine: c[0]}, addr)
		key := r.addAPIKey(func(k *pb.AccessKey) { k.Limit = &pb.RateLimit{TokensPerMin: 1000} })
		// The gateway reads the next request on a connection only after it has charged the previous
		// one.
		request := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: %s\r\nContent-Length: %d\r\n\r\n%s", c[1], key, len(c[2]), c[2])
		got := r.sendRawRequest(request + request + strings.Replace(request, "Host:", "Connection: close\r\nHost:", 1))
		if strings.Count(got, "HTTP/1.1 200") != 2 || strings.Count(got, "HTTP/1.1 429") != 1 {
			t.Errorf("engine %q, path %s: three requests returned %q, want status 200 twice and 429 once", c[0], c[1], got)
		}
	}
}

func TestOnlyModelRequestsUnderServicePathAreRetried(t *testing.T) {
	for _, c := range []struct {
		engine, path, body string
		want               int
	}{
		{"vllm", "/v1/completions", `{"prompt":"a"}`, 200},
		{"", "/v1/completions", `{"model":"m"}`, 200},
		{"", "/v1/messages", `{"to":"a","text":"a web application's own API"}`, 502},
		{"vllm", "/update_weights", `{"model":"m"}`, 502},
	} {
		var posts atomic.Int32
		failsOnce := func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			if req.Method == "POST" && posts.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			fmt.Fprint(w, req.URL.Path, " ", req.Header.Get("X-Forwarded-Prefix"), " ", string(body))
		}
		r := startTestGateway(t)
		r.addService("m", &pb.ServiceSpec{Engine: c.engine}, startHTTPEngine(t, failsOnce), startHTTPEngine(t, failsOnce))
		status, _, got := r.sendRequest("POST", "/services/m"+c.path, c.body)
		if status != c.want || status == 200 && got != c.path+" /services/m "+c.body {
			t.Errorf("case %+v: POST under the service path returned %d %s, want status %d, and the unchanged request on success",
				c, status, got, c.want)
		}
	}
}

func TestControlEndpointsNeedControlKey(t *testing.T) {
	r := startTestGateway(t)
	r.addEngineService("vllm", &pb.Endpoint{Addr: startRawEngine(t, respondWith(rawOKResponse))})
	r.addService("llama", &pb.ServiceSpec{Engine: "llama.cpp"}, startRawEngine(t, respondWith(rawOKResponse)))
	r.addService("web", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	ordinary, control := r.addAPIKey(func(*pb.AccessKey) {}), r.addAPIKey(func(k *pb.AccessKey) { k.Control = true })
	const denied = `{"error":{"message":"this API key is not allowed to use the control endpoints of m; to create a key that is, run: llmos key create --control",` +
		`"type":"permission_error","param":null,"code":"control_not_allowed"}}` + "\n"
	if _, _, got := r.sendRequest("POST", "/services/m/sleep", "", "Authorization", ordinary); got != denied {
		t.Errorf("POST /sleep with an ordinary API key returned %s, want %s", got, denied)
	}
	for request, want := range map[string]int{
		"POST /services/m/sleep?level=1": 403, "POST /services/m/%73leep": 403, "POST /services/m/x/../collective_rpc": 403, "POST /services/m/api/pause": 403,
		"GET /services/m/server_info": 403, "POST /v1/load_lora_adapter": 403, "POST /services/llama/props": 403,
		"GET /services/llama/props": 200, "GET /services/m/is_sleeping": 200, "GET /services/m/metrics": 200, "POST /services/web/sleep": 200,
	} {
		method, path, _ := strings.Cut(request, " ")
		for key, want := range map[string]int{ordinary: want, control: 200} {
			if status, _, body := r.sendRequest(method, path, `{"model":"m"}`, "Authorization", key); status != want {
				t.Errorf("%s (control key: %v) returned %d %s, want %d", request, key == control, status, body, want)
			}
		}
	}
}

func TestEngineGetsItsOwnKeyAndModelName(t *testing.T) {
	r := startTestGateway(t)
	r.addEngineService("vllm", &pb.Endpoint{EngineKey: "engine-key", EngineModel: "/models/m", Addr: startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		if req.URL.Path == "/v1/models" && req.Header.Get("Authorization") == "Bearer engine-key" {
			_, _ = io.WriteString(w, `{"data":[{"id":"/models/m","max_model_len":77}]}`)
			return
		}
		fmt.Fprint(w, req.Header.Values("Authorization"), req.Header.Values("X-Api-Key"), string(body))
	})})
	key := r.addAPIKey(func(k *pb.AccessKey) { k.Control = true })
	bare := strings.TrimPrefix(key, "Bearer ")
	for _, c := range []struct {
		path   string
		fields []string
		want   string
	}{
		{"/v1/completions", []string{"Authorization", key}, `[Bearer engine-key] []{"model":"/models/m"}`},
		{"/v1/messages", []string{"X-Api-Key", bare}, `[Bearer engine-key] []{"model":"/models/m"}`},
		{"/services/m/v1/completions", []string{"Authorization", "Bearer any"}, `[Bearer engine-key] []{"model":"/models/m"}`},
		{"/services/m/sleep", []string{"Authorization", key}, `[Bearer engine-key] []{"model":"m"}`},
		{"/services/m/sleep", []string{"X-Api-Key", bare, "Authorization", "Bearer admin"}, `[Bearer admin] []{"model":"m"}`},
	} {
		if _, _, got := r.sendRequest("POST", c.path, `{"model":"m"}`, c.fields...); got != c.want {
			t.Errorf("POST %s with header %s reached the engine as %s, want %s", c.path, c.fields[0], got, c.want)
		}
	}
	if _, _, list := r.sendRequest("GET", "/v1/models", ""); !strings.Contains(list, `"max_model_len":77`) {
		t.Errorf("GET /v1/models returned %s, want max_model_len 77 from the engine's model list", list)
	}
}

// TestEngineQueueHoldsWholeTrainingStep queues more requests than the default limit, for longer
// than the default queue time.
func TestEngineQueueHoldsWholeTrainingStep(t *testing.T) {
	const requests = defaultMaxQueueLength + 50
	r := startTestGateway(t)
	r.queueTimeout = 20 * time.Millisecond
	release := make(chan struct{})
	r.addService("m", &pb.ServiceSpec{Engine: "vllm", ReplicasMin: 1, Traffic: &pb.TrafficSpec{Concurrency: 2}}, startHTTPEngine(t, func(_ http.ResponseWriter, req *http.Request) {
		if _, _ = io.Copy(io.Discard, req.Body); req.Method == "POST" {
			<-release
		}
	}))
	var wg sync.WaitGroup
	rejected := make(chan string, requests)
	for range requests {
		wg.Go(func() {
			if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 {
				rejected <- body
			}
		})
	}
	wait.Receive(t, "requests that stay queued for twice the queue timeout", r.reported, func(struct{}) bool {
		queued := false
		r.mu.Lock()
		for _, s := range r.reports[len(r.reports)-1].Services {
			queued = s.Waiting == requests-2 && s.LongestWaitMs > 2*r.queueTimeout.Milliseconds()
		}
		r.mu.Unlock()
		return queued || len(rejected) > 0
	})
	close(release)
	wg.Wait()
	if len(rejected) > 0 {
		t.Errorf("%d requests were rejected, for example with %s, want all requests queued", len(rejected), <-rejected)
	}

	r.addService("broken", &pb.ServiceSpec{Engine: "vllm", ReplicasMin: 1})
	if resp, body := r.postChatCompletion("broken", ""); resp.StatusCode != 503 {
		t.Errorf("a request for a service without replicas returned %d %s, want 503", resp.StatusCode, body)
	}
}

func TestEndpointsWithoutModelInBody(t *testing.T) {
	r := startTestGateway(t)
	echoPath := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) { _, _ = io.WriteString(w, req.URL.Path) })
	r.addService("web", &pb.ServiceSpec{}, startHTTPEngine(t, http.NotFound))
	r.addService("m", &pb.ServiceSpec{Engine: "vllm"}, echoPath)
	upgrade := []string{"Connection", "Upgrade", "Upgrade", "websocket"}
	check := func(path string, fields []string, wantStatus int, want string) {
		t.Helper()
		if status, _, body := r.sendRequest("GET", path, "", fields...); status != wantStatus || !strings.Contains(body, want) {
			t.Errorf("GET %s returned %d %s, want %d with %q", path, status, body, wantStatus, want)
		}
	}
	check("/tokenizer_info", nil, 200, "/tokenizer_info")
	check("/v1/realtime", upgrade, 200, "/v1/realtime")
	for _, path := range []string{"/v1/responses", "/v1/responses?model=m", "/services/m/v1/responses"} {
		check(path, upgrade, 426, "use POST /v1/responses")
	}
	r.addService("other", &pb.ServiceSpec{Engine: "vllm"}, echoPath)
	check("/tokenizer_info", nil, 400, "the URL must select one model: add ?model=NAME, or use /services/NAME/tokenizer_info")
	check("/tokenizer_info?model=other", nil, 200, "/tokenizer_info")
}

func TestReportDistinguishesMissingScaleMetricFromZero(t *testing.T) {
	for metric, wantMissing := range map[string]bool{"vllm:num_requests_waiting": false, "vllm:renamed": true} {
		r := startTestGateway(t)
		r.addService("m", &pb.ServiceSpec{Engine: "vllm", Scale: &pb.ScaleSpec{Metric: metric}}, startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "vllm:num_requests_waiting 0\n")
		}))
		var scraped *pb.ReplicaTraffic
		wait.For(t, "a traffic report with the scraped engine metrics", func() bool {
			r.postChatCompletion("m", "")
			wait.Receive(t, "a traffic report", r.reported, nil)
			r.mu.Lock()
			for _, s := range r.reports[len(r.reports)-1].Services {
				if len(s.Replicas) > 0 && s.Replicas[0].EngineWaiting == 0 {
					scraped = s.Replicas[0]
				}
			}
			r.mu.Unlock()
			return scraped != nil
		})
		if scraped.MetricMissing != wantMissing {
			t.Errorf("scale metric %s: the replica's traffic report is %v, want MetricMissing = %t", metric, scraped, wantMissing)
		}
	}
}

// TestInvalidLongBodyIsClientError uses an engine that answers invalid JSON with status 500.
func TestInvalidLongBodyIsClientError(t *testing.T) {
	r := startTestGateway(t)
	var posts atomic.Int32
	fails := func(w http.ResponseWriter, req *http.Request) {
		if _, _ = io.Copy(io.Discard, req.Body); req.Method == "POST" {
			posts.Add(1)
		}
		w.WriteHeader(http.StatusInternalServerError)
	}
	r.addService("m", &pb.ServiceSpec{Engine: "llama.cpp"}, startHTTPEngine(t, fails), startHTTPEngine(t, fails))
	status, _, got := r.sendRequest("POST", "/v1/completions", `{"model":"m","prompt":"`+strings.Repeat("a", 20_000)+`\x"}`)
	if status != 400 || !strings.Contains(got, "invalid escape sequence") || posts.Load() != 1 {
		t.Errorf("a long invalid body was sent %d times and returned %d %s, want 1 attempt and 400 \"invalid escape sequence\"",
			posts.Load(), status, got)
	}
}
