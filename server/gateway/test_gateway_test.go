package gateway

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// longTimeout replaces timeouts that must not expire during a test, even on an overloaded machine.
const longTimeout = time.Minute

// testGateway runs a Gateway on a loopback port. The test supplies its routes with addService and
// publishRoutes.
type testGateway struct {
	*Gateway
	t      *testing.T
	routes *pb.ServiceRoutes

	mu       sync.Mutex
	reports  []*pb.ReportTrafficRequest
	reply    *pb.ReportTrafficResponse
	refuse   bool
	reported chan struct{} // receives a value for each traffic report
	end      func()        // stops the gateway; safe to call more than once
}

func startTestGateway(t *testing.T, change ...func(*Config)) *testGateway {
	t.Helper()
	r := &testGateway{t: t, routes: &pb.ServiceRoutes{}, reported: make(chan struct{}, 1000)}
	cfg := Config{Listen: "127.0.0.1:0", KeylessUIDs: ownUID,
		DrainTimeout: longTimeout, ReportTraffic: r.recordTrafficReport, Log: slog.New(slog.DiscardHandler)}
	for _, c := range change {
		c(&cfg)
	}
	g, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r.Gateway = g
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- g.Run(ctx) }()
	r.end = sync.OnceFunc(func() {
		cancel()
		if err := wait.Receive(t, "Gateway.Run() to return", ended, nil); err != nil {
			t.Errorf("Gateway.Run() = %v, want nil", err)
		}
	})
	t.Cleanup(r.end)
	return r
}

func (r *testGateway) recordTrafficReport(_ context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refuse {
		return nil, io.ErrClosedPipe
	}
	r.reports = append(r.reports, req)
	r.reported <- struct{}{}
	return r.reply, nil
}

// addService adds a service with the given name and one ready replica at each address.
func (r *testGateway) addService(name string, spec *pb.ServiceSpec, addrs ...string) *pb.ServiceRoute {
	s := &pb.ServiceRoute{JobId: name + "-1", Name: name, Queue: "default", Models: []string{name}, Service: spec}
	for i, addr := range addrs {
		s.Endpoints = append(s.Endpoints, &pb.Endpoint{JobId: fmt.Sprintf("%s_%d", s.JobId, i), Addr: addr, Ready: true})
	}
	r.routes.Routes = append(r.routes.Routes, s)
	r.publishRoutes()
	return s
}

func (r *testGateway) publishRoutes() {
	r.routes.Index++
	r.SetRoutes(r.routes)
}

// startHTTPEngine starts a fake inference engine that serves h with net/http, and returns its
// address.
func startHTTPEngine(t *testing.T, h http.HandlerFunc) (addr string) {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// startRawEngine starts a fake inference engine that passes each raw connection to handleConn, and
// returns its address.
func startRawEngine(t *testing.T, handleConn func(nc net.Conn, in *bufio.Reader)) (addr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var talks sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(func() { _ = l.Close(); cancel(); talks.Wait() })
	talks.Go(func() { // The accept loop is part of the wait group, so that no handler starts after Wait returns.
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			_ = nc.SetDeadline(time.Now().Add(longTimeout))
			talks.Go(func() {
				defer nc.Close()
				defer context.AfterFunc(ctx, func() { _ = nc.Close() })()
				handleConn(nc, bufio.NewReader(nc))
			})
		}
	})
	return l.Addr().String()
}

// respondWith returns a connection handler for startRawEngine that responds to every request with
// text.
func respondWith(text string) func(net.Conn, *bufio.Reader) {
	return func(nc net.Conn, in *bufio.Reader) {
		for {
			req, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			_, _ = io.Copy(io.Discard, req.Body)
			_, _ = io.WriteString(nc, text)
		}
	}
}

// sendRawRequest sends text to the gateway unchanged, and returns everything that it receives until the
// connection closes.
func (r *testGateway) sendRawRequest(text string) (response string) {
	r.t.Helper()
	nc := r.dial()
	defer nc.Close()
	if _, err := io.WriteString(nc, text); err != nil {
		r.t.Fatal(err)
	}
	out, err := io.ReadAll(nc)
	if err != nil {
		r.t.Fatalf("reading the gateway's raw response failed after %q: %v", out, err)
	}
	return string(out)
}

func (r *testGateway) dial() net.Conn {
	r.t.Helper()
	nc, err := net.Dial("tcp", r.Addr())
	if err != nil {
		r.t.Fatal(err)
	}
	_ = nc.SetDeadline(time.Now().Add(longTimeout))
	return nc
}

func (r *testGateway) url(path string) string { return "http://" + r.Addr() + path }

// postChatCompletion sends a chat completion request for the given model. more is appended to the
// fields of the JSON body.
func (r *testGateway) postChatCompletion(model, more string) (_ *http.Response, responseBody string) {
	r.t.Helper()
	resp, err := http.Post(r.url("/v1/chat/completions"), "application/json", strings.NewReader(`{"messages":[{"role":"user","content":"hello"}],"model":"`+model+`"`+more+`}`))
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatalf("reading the response body failed after %q: %v", body, err)
	}
	return resp, string(body)
}

// ownUID exempts the test process from API keys.
var ownUID = []uint32{uint32(os.Geteuid())}
