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

const completion = `{"id":"c","object":"chat.completion","choices":[],"usage":{"prompt_tokens":5,"total_tokens":12,"completion_tokens":7}}`

func TestRequestIsRoutedByModelName(t *testing.T) {
	r := newRig(t)
	for _, name := range []string{"small", "large"} {
		r.service(name, &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"by":%q,"path":%q,"got":%s}`, name, req.URL.Path, body)
		}))
	}
	for range 3 { // The requests reuse one connection.
		for _, name := range []string{"small", "large"} {
			resp, body := r.post(name, "")
			pickReq := `{"by":"` + name + `","path":"/v1/chat/completions","got":{"messages":[{"role":"user","content":"hello"}],"model":"` + name + `"}}`
			if resp.StatusCode != 200 || body != pickReq {
				t.Fatalf("%d %s, want %s", resp.StatusCode, body, pickReq)
			}
		}
	}
	resp, body := r.post("other", "")
	pickReq := `{"error":{"message":"the model \"other\" does not exist; available models: large, small","type":"invalid_request_error","param":"model","code":"model_not_found"}}` + "\n"
	if resp.StatusCode != 404 || body != pickReq {
		t.Errorf("%d %s, want 404 %s", resp.StatusCode, body, pickReq)
	}
}

// TestStreamedEventsAreForwardedWithoutBuffering blocks the engine after each event until the
// client has read that event.
func TestStreamedEventsAreForwardedWithoutBuffering(t *testing.T) {
	r := newRig(t)
	read := make(chan struct{})
	r.service("m", &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, req *http.Request) {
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
	if apiErr := resp.Header["X-Accel-Buffering"]; !slices.Equal(apiErr, []string{"no"}) {
		t.Errorf("a proxy is told %q of its buffers, want no", apiErr)
	}
	in := bufio.NewReader(resp.Body)
	for i := range 5 {
		line, err := in.ReadString('\n')
		if pickReq := fmt.Sprintf("data: {\"n\":%d}\n", i); err != nil || line != pickReq {
			t.Fatalf("%q %v, want %q", line, err, pickReq)
		}
		_, _ = in.ReadString('\n')
		read <- struct{}{}
	}
	if rest, err := io.ReadAll(in); err != nil || string(rest) != "data: [DONE]\n\n" {
		t.Errorf("%q %v", rest, err)
	}
}

func TestRequestIsRetriedIfReplicaDiesBeforeResponse(t *testing.T) {
	r := newRig(t)
	dies := func(nc net.Conn, in *bufio.Reader) { // This replica closes the connection after it reads the request.
		_, _ = http.ReadRequest(in)
	}
	closed := script(t, dies)
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = gone.Close() // Connections to this address are now refused.
	good := script(t, answers("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"))
	r.service("m", &pb.ServiceSpec{}, closed, gone.Addr().String(), good)
	for range 6 {
		if resp, body := r.post("m", ""); resp.StatusCode != 200 || body != "{}" {
			t.Fatalf("%d %s", resp.StatusCode, body)
		}
	}
}

// TestReplicaThatFailsInstantlyIsExcludedFromRouting covers a replica that returns errors immediately. Such a replica
// always has the lowest load, and would otherwise attract nearly all requests.
func TestReplicaThatFailsInstantlyIsExcludedFromRouting(t *testing.T) {
	r := newRig(t)
	failed := atomic.Int32{}
	fails := engineOf(t, func(w http.ResponseWriter, _ *http.Request) {
		failed.Add(1)
		http.Error(w, "{}", http.StatusInternalServerError)
	})
	good := answers("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
	r.service("m", &pb.ServiceSpec{}, script(t, good), fails, script(t, good))
	for range 300 {
		if resp, _ := r.post("m", ""); resp.StatusCode != http.StatusOK {
			t.Errorf("a client gets %d, though others work", resp.StatusCode)
		}
	}
	if n, limit := failed.Load(), int32(12); n == 0 || n > limit { // Five failures open the circuit breaker, which then allows trials after 1, 2, 4 seconds and so on.
		t.Errorf("it got %d of 300 requests, want 1 to %d", n, limit)
	}
}

// TestRequestFailingOnAllReplicasIsTriedTwice checks that the gateway gives up after two attempts
// and tells the client not to retry.
func TestRequestFailingOnAllReplicasIsTriedTwice(t *testing.T) {
	r := newRig(t)
	asked := atomic.Int32{}
	addr := engineOf(t, func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		http.Error(w, "no such picture", http.StatusInternalServerError)
	})
	r.service("m", &pb.ServiceSpec{}, addr, addr, addr, addr)
	resp, body := r.post("m", "")
	if resp.StatusCode != 500 || body != "no such picture\n" || resp.Header.Get("X-Should-Retry") != "false" || asked.Load() != 2 {
		t.Errorf("after %d tries: %d %v %s", asked.Load(), resp.StatusCode, resp.Header, body)
	}
}

func TestGetModelAcceptsPlainAndURLEncodedNames(t *testing.T) {
	r := newRig(t)
	r.service("org/chat:7b", &pb.ServiceSpec{Models: []string{"org/chat:7b"}}, engineOf(t, func(http.ResponseWriter, *http.Request) {}))
	for path, pickReq := range map[string]int{"org/chat:7b": 200, "org%2Fchat%3A7b": 200, "org%2Fother": 404} {
		if status, _, body := r.with("GET", "/v1/models/"+path, ""); status != pickReq || pickReq == 200 && !strings.Contains(body, `"id":"org/chat:7b"`) {
			t.Errorf("%s: %d %s, want %d", path, status, body, pickReq)
		}
	}
	if got := r.raw("GET /v1/models/org%2 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 400 ") {
		t.Errorf("an address that is cut off: %s", got)
	}
}

func TestClientAndReplicaSeeSameRequestID(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("X-Request-Id", "the engine's")
		w.Header().Set("X-Seen", strings.Join(req.Header.Values("X-Request-Id"), ", "))
		_, _ = io.WriteString(w, "{}")
	}))
	seen := map[string]bool{}
	for _, path := range []string{"/v1/completions", "/services/m/", "/v1/models", "/nothing", "/v1/completions"} {
		for sent, kept := range map[string]bool{"": false, "my/id_7=a": true, "two words": false, strings.Repeat("x", 200): false} {
			_, head, body := r.with("POST", path, `{"model":"m"}`, "X-Request-Id", sent)
			got := head.Values("X-Request-Id")
			if len(got) != 1 || (got[0] == sent) != kept || !kept && (seen[got[0]] || !strings.HasPrefix(got[0], "req_")) {
				t.Errorf("%s with %.20q: %q", path, sent, got)
				continue
			}
			seen[got[0]] = true
			if apiErr := head.Get("X-Seen"); body == "{}" && apiErr != got[0] {
				t.Errorf("%s: the replica knows %q, the client %q", path, apiErr, got[0])
			}
		}
	}
	if got := r.raw("GET\r\n\r\n"); !strings.Contains(got, "X-Request-Id: req_") {
		t.Errorf("what cannot be read has no ID: %s", got)
	}
}
