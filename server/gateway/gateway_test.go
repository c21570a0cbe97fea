package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const completionResponse = `{"id":"c","object":"chat.completion","choices":[],"usage":{"prompt_tokens":5,"total_tokens":12,"completion_tokens":7}}`

func TestRequestIsRoutedByModelName(t *testing.T) {
	r := startTestGateway(t)
	for _, name := range []string{"small", "large"} {
		r.addService(name, &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"by":%q,"path":%q,"got":%s}`, name, req.URL.Path, body)
		}))
	}
	for range 3 { // The requests reuse one connection.
		for _, name := range []string{"small", "large"} {
			resp, body := r.postChatCompletion(name, "")
			want := `{"by":"` + name + `","path":"/v1/chat/completions","got":{"messages":[{"role":"user","content":"hello"}],"model":"` + name + `"}}`
			if resp.StatusCode != 200 || body != want {
				t.Fatalf("the chat completion request returned %d %s, want 200 %s", resp.StatusCode, body, want)
			}
		}
	}
	resp, body := r.postChatCompletion("other", "")
	want := `{"error":{"message":"the model \"other\" does not exist; available models: large, small","type":"invalid_request_error","param":"model","code":"model_not_found"}}` + "\n"
	if resp.StatusCode != 404 || body != want {
		t.Errorf("a request for an unknown model returned %d %s, want 404 %s", resp.StatusCode, body, want)
	}
}

// TestStreamedEventsAreForwardedWithoutBuffering blocks the engine after each event until the
// client has read that event.
func TestStreamedEventsAreForwardedWithoutBuffering(t *testing.T) {
	r := startTestGateway(t)
	read := make(chan struct{})
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for i := range 5 {
			fmt.Fprintf(w, "data: {\"n\":%d}\n\n", i)
			w.(http.Flusher).Flush()
			<-read
		}
		io.WriteString(w, "data: [DONE]\n\n")
	}))
	resp, err := http.Post(r.url("/v1/chat/completions"), "application/json", strings.NewReader(`{"model":"m","stream":true}`))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if header := resp.Header["X-Accel-Buffering"]; !slices.Equal(header, []string{"no"}) {
		t.Errorf("the stream's X-Accel-Buffering header is %q, want \"no\"", header)
	}
	in := bufio.NewReader(resp.Body)
	for i := range 5 {
		line, err := in.ReadString('\n')
		if want := fmt.Sprintf("data: {\"n\":%d}\n", i); err != nil || line != want {
			t.Fatalf("reading the next stream event returned %q, %v, want %q", line, err, want)
		}
		_, _ = in.ReadString('\n')
		read <- struct{}{}
	}
	if rest, err := io.ReadAll(in); err != nil || string(rest) != "data: [DONE]\n\n" {
		t.Errorf("reading the end of the stream returned %q, %v, want the [DONE] event", rest, err)
	}
}

func TestRequestIsRetriedIfReplicaDiesBeforeResponse(t *testing.T) {
	r := startTestGateway(t)
	dies := func(nc net.Conn, in *bufio.Reader) { // This replica closes the connection after it reads the request.
		_, _ = http.ReadRequest(in)
	}
	closed := startRawEngine(t, dies)
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = gone.Close() // Connections to this address are now refused.
	good := startRawEngine(t, respondWith("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"))
	r.addService("m", &pb.ServiceSpec{}, closed, gone.Addr().String(), good)
	for range 6 {
		if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 || body != "{}" {
			t.Fatalf("a request whose first replica closed the connection returned %d %s, want 200 {} from a retry", resp.StatusCode, body)
		}
	}
}

// TestReplicaThatFailsInstantlyIsExcludedFromRouting covers a replica that returns errors
// immediately. Such a replica always has the lowest load, and would otherwise attract nearly all
// requests.
func TestReplicaThatFailsInstantlyIsExcludedFromRouting(t *testing.T) {
	r := startTestGateway(t)
	failed := atomic.Int32{}
	fails := startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
		failed.Add(1)
		http.Error(w, "{}", http.StatusInternalServerError)
	})
	good := respondWith("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, good), fails, startRawEngine(t, good))
	for range 300 {
		if resp, _ := r.postChatCompletion("m", ""); resp.StatusCode != http.StatusOK {
			t.Errorf("a request returned status %d while only one replica fails, want 200", resp.StatusCode)
		}
	}
	if n, limit := failed.Load(), int32(12); n == 0 || n > limit { // Five failures open the circuit breaker, which then allows trials after 1, 2, 4 seconds and so on.
		t.Errorf("the failing replica received %d of 300 requests, want 1 to %d", n, limit)
	}
}

// TestRequestFailingOnAllReplicasIsTriedTwice checks that the gateway gives up after two attempts
// and tells the client not to retry.
func TestRequestFailingOnAllReplicasIsTriedTwice(t *testing.T) {
	r := startTestGateway(t)
	asked := atomic.Int32{}
	addr := startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		http.Error(w, "no such picture", http.StatusInternalServerError)
	})
	r.addService("m", &pb.ServiceSpec{}, addr, addr, addr, addr)
	resp, body := r.postChatCompletion("m", "")
	if resp.StatusCode != 500 || body != "no such picture\n" || resp.Header.Get("X-Should-Retry") != "false" || asked.Load() != 2 {
		t.Errorf("a request that fails on all replicas was tried %d times and returned %d %v %s, want 2 tries and the engine's 500 with X-Should-Retry: false",
			asked.Load(), resp.StatusCode, resp.Header, body)
	}
}

func TestGetModelAcceptsPlainAndURLEncodedNames(t *testing.T) {
	r := startTestGateway(t)
	r.addService("org/chat:7b", &pb.ServiceSpec{Models: []string{"org/chat:7b"}}, startHTTPEngine(t, func(http.ResponseWriter, *http.Request) {}))
	for path, want := range map[string]int{"org/chat:7b": 200, "org%2Fchat%3A7b": 200, "org%2Fother": 404} {
		if status, _, body := r.sendRequest("GET", "/v1/models/"+path, ""); status != want || want == 200 && !strings.Contains(body, `"id":"org/chat:7b"`) {
			t.Errorf("GET /v1/models/%s returned %d %s, want %d", path, status, body, want)
		}
	}
	if got := r.sendRawRequest("GET /v1/models/org%2 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 400 ") {
		t.Errorf("GET of a path with a truncated percent escape returned %s, want status 400", got)
	}
}

func TestClientAndReplicaSeeSameRequestID(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("X-Request-Id", "the engine's")
		w.Header().Set("X-Seen", strings.Join(req.Header.Values("X-Request-Id"), ", "))
		_, _ = io.WriteString(w, "{}")
	}))
	seen := map[string]bool{}
	for _, path := range []string{"/v1/completions", "/services/m/", "/v1/models", "/nothing", "/v1/completions"} {
		for sent, kept := range map[string]bool{"": false, "my/id_7=a": true, "two words": false, strings.Repeat("x", 200): false} {
			_, head, body := r.sendRequest("POST", path, `{"model":"m"}`, "X-Request-Id", sent)
			got := head.Values("X-Request-Id")
			if len(got) != 1 || (got[0] == sent) != kept || !kept && (seen[got[0]] || !strings.HasPrefix(got[0], "req_")) {
				t.Errorf("a request to %s with X-Request-Id %.20q returned the IDs %q, want one ID (client's ID kept: %t)",
					path, sent, got, kept)
				continue
			}
			seen[got[0]] = true
			if header := head.Get("X-Seen"); body == "{}" && header != got[0] {
				t.Errorf("%s: the replica received request ID %q and the client received %q, want the same ID", path, header, got[0])
			}
		}
	}
	if got := r.sendRawRequest("GET\r\n\r\n"); !strings.Contains(got, "X-Request-Id: req_") {
		t.Errorf("the response to a malformed request is %s, want an X-Request-Id header", got)
	}
}
