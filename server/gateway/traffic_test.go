package gateway

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
	"llmos/test/harness/wait"
)

// sendRequest sends a request whose headers are given as name and value pairs. It returns the
// response's status, headers and body.
func (r *testGateway) sendRequest(method, path, body string, fields ...string) (statusCode int, _ http.Header, responseBody string) {
	r.t.Helper()
	req, err := http.NewRequest(method, r.url(path), strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	for i := 0; i < len(fields); i += 2 {
		req.Header.Set(fields[i], fields[i+1])
	}
	if host := req.Header.Get("Host"); host != "" {
		req.Host = host
	}
	resp, err := http.DefaultTransport.RoundTrip(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	return resp.StatusCode, resp.Header, string(out)
}

func TestAPIKeyGrantsAccessOnlyToServicesInOwnQueue(t *testing.T) {
	r := startTestGateway(t, func(c *Config) { c.KeylessUIDs = nil })
	random := make([]byte, routes.KeyIDBytes+routes.KeySecretBytes)
	response, record := routes.NewAccessKey(random)
	record.Queue, record.User = "vision", "ada"
	random[0] = 1
	old, expired := routes.NewAccessKey(random)
	expired.ExpiresMs = 1
	r.routes.Keys = []*pb.AccessKey{record, expired}
	seen := make(chan http.Header, 10)
	addr := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) { seen <- req.Header; _, _ = io.WriteString(w, "{}") })
	r.addService("ours", &pb.ServiceSpec{}, addr).Queue = "vision/detection"
	r.addService("theirs", &pb.ServiceSpec{}, addr).Queue = "visionary"
	r.publishRoutes()
	basic := "Basic " + base64.StdEncoding.EncodeToString([]byte("any:"+response))
	for _, c := range []struct {
		path, body, field, value string
		want                     int
	}{
		{"/v1/completions", `{"model":"ours"}`, "Authorization", "Bearer " + response, 200},
		{"/v1/completions", `{"model":"ours"}`, "X-Api-Key", response, 200},
		{"/v1/completions", `{"model":"theirs"}`, "Authorization", "Bearer " + response, 404},
		{"/v1/completions", `{"model":"ours"}`, "Authorization", "Bearer " + response[:len(response)-1], 401},
		{"/v1/completions", `{"model":"ours"}`, "Authorization", "Bearer " + old, 401},
		{"/v1/completions", `{"model":"ours"}`, "Authorization", "Bearer sk-other", 401},
		{"/v1/completions", `{"model":"ours"}`, "X", "", 401},
		{"/services/ours/", "", "Authorization", basic, 200},
		{"/services/theirs/", "", "Authorization", basic, 404},
	} {
		if got, _, body := r.sendRequest("POST", c.path, c.body, c.field, c.value); got != c.want {
			t.Errorf("POST %s with body %s and header %s: %s returned %d %s, want %d", c.path, c.body, c.field, c.value, got, body, c.want)
		} else if got == 200 {
			if h := <-seen; strings.Contains(fmt.Sprint(h), response) || h.Get("Authorization") != "" {
				t.Errorf("the replica received the headers %v, want no API key", h)
			}
		}
	}
	if _, _, body := r.sendRequest("GET", "/v1/models", "", "Authorization", "Bearer "+response); !strings.Contains(body, `"ours"`) || strings.Contains(body, "theirs") {
		t.Errorf("GET /v1/models returned %s, want only the models of the API key's queue", body)
	}
	r.routes.Keys = nil // A removed key must be rejected even on an existing connection.
	r.publishRoutes()
	if status, _, _ := r.sendRequest("GET", "/v1/models", "", "Authorization", "Bearer "+response); status != 401 {
		t.Errorf("GET /v1/models with a removed API key returned status %d, want 401", status)
	}
}

// TestRequestWaitsForNewAPIKeyAndServiceToPropagate covers a client that uses a new API key or
// service before the gateway has received the updated routes.
func TestRequestWaitsForNewAPIKeyAndServiceToPropagate(t *testing.T) {
	r := startTestGateway(t, func(c *Config) { c.KeylessUIDs = nil })
	response, record := routes.NewAccessKey(make([]byte, routes.KeyIDBytes+routes.KeySecretBytes))
	record.Queue = "default"
	addr := startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{}") })
	r.publishRoutes()
	time.AfterFunc(routePropagationTimeout/40, func() {
		r.routes.Keys = []*pb.AccessKey{record}
		r.publishRoutes()
		time.AfterFunc(routePropagationTimeout/40, func() { r.addService("new", &pb.ServiceSpec{}, addr) })
	})
	if status, _, body := r.sendRequest("POST", "/v1/completions", `{"model":"new"}`, "Authorization", "Bearer "+response); status != 200 {
		t.Errorf("a request with a new API key for a new service returned %d %s, want 200", status, body)
	}
}

// TestAccessWithoutAPIKeyRequiresLocalHostAndOrigin checks that a third-party web page in a local
// browser cannot use the gateway without an API key.
func TestAccessWithoutAPIKeyRequiresLocalHostAndOrigin(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	for field, want := range map[string]int{"Host: localhost": 200, "Host: evil.example": 401, "Origin: http://localhost:3000": 200, "Origin: https://evil.example": 401, "Origin: null": 401} {
		name, value, _ := strings.Cut(field, ": ")
		if got, _, body := r.sendRequest("POST", "/v1/completions", `{"model":"m"}`, name, value); got != want {
			t.Errorf("a request without an API key and with header %s returned %d %s, want %d", field, got, body, want)
		}
	}
}

func TestRateLimitCountsRequestsOfOtherGateways(t *testing.T) {
	r := startTestGateway(t)
	r.reply = &pb.ReportTrafficResponse{Spent: map[string]*pb.RateLimit{"default": {RequestsPerMin: 3}}}
	r.routes.Queues = map[string]*pb.RateLimit{"default": {RequestsPerMin: 5}}
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	r.reportSoon()
	wait.Receive(t, "the gateway to count the requests of other gateways", r.reported, func(struct{}) bool {
		return r.rateLimits.byName["default"].countedRequests() >= 3
	})
	for i, want := range []int{200, 200, 429} {
		status, head, body := r.sendRequest("POST", "/v1/completions", `{"model":"m"}`)
		if status != want || want == 429 && (head.Get("Retry-After") == "" || !strings.Contains(body, "rate_limit_exceeded")) {
			t.Errorf("request %d under the shared rate limit returned %d %v %s, want %d", i, status, head, body, want)
		}
	}
}

// countedRequests returns the number of requests that currently count toward the limit.
func (l *rateLimit) countedRequests() (n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for limit := int64(1); l.window.RetryDelay(time.Now().Unix(), routes.Usage{Requests: limit}) > 0; limit++ {
		n = limit
	}
	return n
}

func TestFullQueueRejectsNewRequestsAndServesQueued(t *testing.T) {
	r := startTestGateway(t)
	started, finish := make(chan struct{}, 10), make(chan struct{})
	addr := startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
		started <- struct{}{}
		<-finish
		_, _ = io.WriteString(w, "{}")
	})
	r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Concurrency: 1, QueueMax: 1}}, addr)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			if status, _, body := r.sendRequest("POST", "/v1/completions", `{"model":"m"}`); status != 200 {
				t.Errorf("a request within the queue limit returned %d %s, want 200", status, body)
			}
		})
	}
	<-started
	r.waitForQueuedRequest()
	if status, head, body := r.sendRequest("POST", "/v1/completions", `{"model":"m"}`); status != 429 || head.Get("Retry-After") != "2" {
		t.Errorf("a request to a service with a full queue returned %d %v %s, want 429 with Retry-After: 2", status, head, body)
	}
	close(finish)
	wg.Wait()
}

// waitForQueuedRequest blocks until the gateway reports to the leader that one request for service
// m is queued.
func (r *testGateway) waitForQueuedRequest() {
	wait.Receive(r.t, "a traffic report with one queued request", r.reported, func(struct{}) bool {
		r.mu.Lock()
		last := r.reports[len(r.reports)-1]
		r.mu.Unlock()
		for _, s := range last.Services {
			if s.JobId == "m-1" && s.Waiting == 1 {
				return true
			}
		}
		return false
	})
}

// TestRequestWaitsForServiceToScaleFromZero checks that the gateway reports the first request
// immediately, queues it, and serves it once a replica is ready.
func TestRequestWaitsForServiceToScaleFromZero(t *testing.T) {
	r := startTestGateway(t)
	route := r.addService("m", &pb.ServiceSpec{ReplicasMax: 1})
	done := make(chan int)
	go func() {
		status, _, _ := r.sendRequest("POST", "/v1/completions", `{"model":"m"}`)
		done <- status
	}()
	r.waitForQueuedRequest()
	addr := startRawEngine(t, respondWith(rawOKResponse))
	r.routes = &pb.ServiceRoutes{Index: r.routes.Index, Routes: []*pb.ServiceRoute{{JobId: "m-1", Name: "m", Models: route.Models, Service: route.Service,
		Endpoints: []*pb.Endpoint{{JobId: "m-1_0", Addr: addr, Ready: true}}}}}
	r.publishRoutes()
	if status := <-done; status != 200 {
		t.Errorf("the queued request returned status %d after the service scaled from zero, want 200", status)
	}
}

func TestTokenUsageIsCountedEvenIfTrafficReportsAreLost(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", len(completionResponse), completionResponse))))
	r.refuse = true // The first reports fail, and their usage must be reported again later.
	r.postChatCompletion("m", "")
	r.postChatCompletion("m", "")
	r.reportSoon()
	r.mu.Lock()
	r.refuse = false
	r.mu.Unlock()
	var sum pb.TokenCharge
	ended := int64(0)
	seen := 0
	wait.Receive(t, "traffic reports that charge 2 requests", r.reported, func(struct{}) bool {
		r.mu.Lock()
		for ; seen < len(r.reports); seen++ {
			for _, c := range r.reports[seen].Charges {
				sum.Requests, sum.PromptTokens, sum.CompletionTokens = sum.Requests+c.Requests, sum.PromptTokens+c.PromptTokens, sum.CompletionTokens+c.CompletionTokens
			}
			for _, s := range r.reports[seen].Services {
				for _, one := range s.Replicas {
					ended += one.Ended
				}
			}
		}
		r.mu.Unlock()
		return sum.Requests >= 2
	})
	if sum.PromptTokens != 10 || sum.CompletionTokens != 14 || ended != 2 {
		t.Errorf("the traffic reports charge %v for %d finished requests, want 10 prompt and 14 completion tokens for 2 requests",
			&sum, ended)
	}
}

func TestHTTPServicePathsAndRedirectsAreRewritten(t *testing.T) {
	r := startTestGateway(t)
	r.addService("web", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/old" {
			http.Redirect(w, req, "/new?a=1", http.StatusFound)
			return
		}
		body, _ := io.ReadAll(req.Body)
		fmt.Fprintf(w, "%s %s %s %s %s %d", req.Method, req.RequestURI, req.Host, req.Header.Get("X-Forwarded-Prefix"), req.Header.Get("X-Forwarded-For"), len(body))
	}))
	want := "PUT /a%20b?q=1 " + r.Addr() + " /services/web 10.9.8.7, 127.0.0.1 200000"
	if status, _, body := r.sendRequest("PUT", "/services/web/a%20b?q=1", strings.Repeat("x", 200_000), "X-Forwarded-For", "10.9.8.7"); status != 200 || body != want {
		t.Errorf("PUT to the HTTP service returned %d %s, want 200 %s", status, body, want)
	}
	for path, want := range map[string]string{"/services/web/old": "/services/web/new?a=1", "/services/web?x=1": "/services/web/?x=1"} {
		if _, head, _ := r.sendRequest("GET", path, ""); head.Get("Location") != want {
			t.Errorf("GET %s redirects to %s, want %s", path, head.Get("Location"), want)
		}
	}
	if status, head, _ := r.sendRequest("HEAD", "/services/web/x", ""); status != 200 || head.Get("Content-Length") == "" {
		t.Errorf("HEAD to the HTTP service returned %d %v, want 200 with a Content-Length", status, head)
	}
}

func TestWebSocketUpgradeIsProxiedInBothDirections(t *testing.T) {
	r := startTestGateway(t)
	r.addService("desk", &pb.ServiceSpec{}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
		req, err := http.ReadRequest(in)
		if err != nil || req.Header.Get("Upgrade") != "websocket" || req.Header.Get("Connection") != "Upgrade" {
			return
		}
		_, _ = io.WriteString(nc, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello ")
		if strings.HasPrefix(req.RequestURI, "/v1/") {
			return
		}
		_, _ = io.Copy(nc, in)
	}))
	for path, want := range map[string]string{"/v1/realtime?model=desk": "101", "/v1/realtime": "101", "/v1/realtime?model=desk&model=other": "400", "/v1/realtime?model=other": "404"} {
		if got := r.sendRawRequest("GET " + path + " HTTP/1.1\r\nHost: localhost\r\nConnection: close, upgrade\r\nUpgrade: websocket\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+want+" ") {
			t.Errorf("the WebSocket upgrade request for %s returned %q, want status %s", path, got, want)
		}
	}
	nc := r.dial()
	defer nc.Close()
	_, _ = io.WriteString(nc, "GET /services/desk/ws HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\nearly ")
	in := bufio.NewReader(nc)
	resp, err := http.ReadResponse(in, nil)
	if err != nil || resp.StatusCode != 101 || resp.Header.Get("Upgrade") != "websocket" {
		t.Fatalf("ReadResponse() for the upgrade request = %v, %v, want 101 with Upgrade: websocket", resp, err)
	}
	_, _ = io.WriteString(nc, "late")
	_ = nc.(*net.TCPConn).CloseWrite()
	if got, err := io.ReadAll(in); err != nil || string(got) != "hello early late" {
		t.Errorf("reading the upgraded connection returned %q, %v, want \"hello early late\"", got, err)
	}
}

func TestShutdownDrainsStreamsAndNotifiesLeader(t *testing.T) {
	var mu sync.Mutex
	left := false
	ready, finish := make(chan struct{}), make(chan struct{})
	g, err := Listen(Config{Listen: "127.0.0.1:0", KeylessUIDs: ownUID,
		DrainTimeout: longTimeout, Log: startTestGateway(t).cfg.Log,
		ReportTraffic: func(_ context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
			mu.Lock()
			defer mu.Unlock()
			left = req.Leaves
			return nil, nil
		}})
	if err != nil {
		t.Fatal(err)
	}
	r := &testGateway{Gateway: g, t: t, routes: &pb.ServiceRoutes{}}
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, "data: 1\n\n")
		w.(http.Flusher).Flush()
		close(ready)
		<-finish
		_, _ = io.WriteString(w, "data: 2\n\n")
	}))
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- g.Run(ctx) }()
	rests := r.dial() // An idle connection must not delay the shutdown.
	defer rests.Close()
	got := make(chan string)
	go func() { _, body := r.postChatCompletion("m", ""); got <- body }()
	<-ready
	stop()
	if _, err := rests.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("Read() on an idle connection during shutdown = %v, want io.EOF", err)
	}
	close(finish)
	if body := <-got; body != "data: 1\n\ndata: 2\n\n" {
		t.Errorf("the stream during shutdown returned %q, want both events", body)
	}
	if err := <-ended; err != nil || !left {
		t.Errorf("Gateway.Run() = %v and the last report has Leaves = %v, want nil and true", err, left)
	}
}

// TestHedgingCancelsRequestToSlowerReplica checks that a slow request is also sent to a second
// replica if the service and the client allow hedging. The request to the slow replica is then
// canceled.
func TestHedgingCancelsRequestToSlowerReplica(t *testing.T) {
	r := startTestGateway(t)
	asked, stopped := make(chan struct{}, 10), make(chan struct{}, 10)
	slow := startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
		req, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, req.Body)
		asked <- struct{}{}
		_, _ = in.ReadByte()
		stopped <- struct{}{}
	})
	quick := startRawEngine(t, respondWith(rawOKResponse))
	r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{HedgeMs: 1}}, slow, quick)
	for met := false; !met; { // Repeat until a request goes to the slow replica.
		if status, _, body := r.sendRequest("POST", "/v1/embeddings", `{"model":"m"}`, "X-Llmos-Hedge", "yes"); status != 200 || body != "{}" {
			t.Fatalf("the hedged request returned %d %s, want 200 {}", status, body)
		}
		select {
		case <-asked:
			<-stopped
			met = true
		default:
		}
	}
	r.sendRequest("GET", "/v1/models", "") // This request reuses the connection, so the previous request has finished when it returns.
	if n := r.table.Load().services["m-1"].outstandingRequests(); n != 0 {
		t.Errorf("the service has %d outstanding requests after the hedged request, want 0", n)
	}
}

func (s *service) outstandingRequests() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.replicas {
		n += r.outstanding + s.balancer.OutstandingRequests(r.id)
	}
	return n
}

// TestResponsesAreCountedByClientVisibleStatus checks that each request is counted under the status
// that its client received. A client disconnect has its own status.
func TestResponsesAreCountedByClientVisibleStatus(t *testing.T) {
	r := startTestGateway(t)
	addr := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		switch req.URL.Path {
		case "/bad":
			w.WriteHeader(http.StatusBadRequest)
		case "/dies":
			panic(http.ErrAbortHandler)
		}
	})
	r.addService("site", &pb.ServiceSpec{}, addr).Queue = "vision"
	r.addService("away", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 1}})
	r.publishRoutes()
	// The gateway counts a request before it handles the next one on the same connection.
	for _, path := range []string{"site/", "site/", "site/bad", "site/dies", "away/"} {
		r.sendRawRequest("GET /services/" + path + " HTTP/1.1\r\nHost: localhost\r\n\r\nGET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
	}
	got := map[string]string{}
	for _, s := range r.ServiceStats() {
		got[s.ID+" of "+s.Queue] = fmt.Sprint(s.Responses, " in time ", s.FirstByteLatency.Count, " of ", s.Latency.Count)
	}
	want := map[string]string{"site-1 of vision": "[0 2 0 1 1 0] in time 3 of 4", "away-1 of default": "[0 0 0 0 1 0] in time 0 of 1"}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the response counts by service are %v, want %v", got, want)
	}
}
