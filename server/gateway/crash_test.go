package gateway

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// startCrashingEngines starts n fake engines that crash on a request that contains "poison". died
// counts the crashes.
func startCrashingEngines(t *testing.T, n int) (addrs []string, died *atomic.Int32) {
	died = &atomic.Int32{}
	for range n {
		var s *httptest.Server
		s = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			if !bytes.Contains(body, []byte("poison")) {
				w.Header().Set("Content-Type", "application/json")
				_, _ = io.WriteString(w, "{}")
				return
			}
			died.Add(1)
			_ = s.Listener.Close()
			go s.CloseClientConnections() // CloseClientConnections waits for this handler's connection, so it must run in a goroutine.
			panic(http.ErrAbortHandler)
		}))
		t.Cleanup(s.Close)
		addrs = append(addrs, s.Listener.Addr().String())
	}
	return addrs, died
}

// TestRequestThatCrashesReplicasIsQuarantined covers new and reused upstream connections. The
// request must stay blocked when the client retries it.
func TestRequestThatCrashesReplicasIsQuarantined(t *testing.T) {
	for _, c := range []struct {
		replicas, died int
		rested         bool
	}{{4, 2, false}, {4, 2, true}, {1, 1, false}} {
		r := startTestGateway(t)
		addrs, died := startCrashingEngines(t, c.replicas)
		r.addService("m", &pb.ServiceSpec{}, addrs...)
		for range 8 * c.replicas {
			if resp, body := r.postChatCompletion("m", ""); c.rested && resp.StatusCode != 200 {
				t.Fatalf("an ordinary request before the crash returned %d %s, want 200", resp.StatusCode, body)
			}
			if !c.rested {
				break
			}
		}
		for range 3 {
			resp, body := r.postChatCompletion("m", `,"user":"poison"`)
			if resp.StatusCode != 502 || resp.Header.Get("X-Should-Retry") != "false" || !strings.Contains(body, "request_ends_replicas") {
				t.Errorf("case %+v: the crashing request returned %d %v %s, want 502 request_ends_replicas with X-Should-Retry: false",
					c, resp.StatusCode, resp.Header, body)
			}
		}
		if int(died.Load()) != c.died {
			t.Errorf("case %+v: the request crashed %d replicas, want %d", c, died.Load(), c.died)
		}
		if c.replicas > c.died {
			if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 {
				t.Errorf("case %+v: an ordinary request after the crashes returned %d %s, want 200", c, resp.StatusCode, body)
			}
		}
	}
}

// TestRequestThatCrashedReplicaIsNotSentToLastHealthyOne checks that a request that crashed one of
// two replicas waits for a replacement, and is rejected when its queue timeout expires.
func TestRequestThatCrashedReplicaIsNotSentToLastHealthyOne(t *testing.T) {
	r := startTestGateway(t)
	addrs, died := startCrashingEngines(t, 2)
	r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 300}}, addrs...)
	if resp, body := r.postChatCompletion("m", `,"user":"poison"`); resp.StatusCode != 502 || resp.Header.Get("X-Should-Retry") != "false" {
		t.Errorf("the crashing request returned %d %v %s, want 502 with X-Should-Retry: false", resp.StatusCode, resp.Header, body)
	}
	if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 || died.Load() != 1 {
		t.Errorf("%d replicas crashed and an ordinary request returned %d %s, want 1 crash and status 200",
			died.Load(), resp.StatusCode, body)
	}
}

// TestRequestSuspectedOfCrashesMovesOffHungReplica checks that a request that is suspected of
// causing crashes, and so runs on only one replica at a time, moves to another replica if the first
// hangs.
func TestRequestSuspectedOfCrashesMovesOffHungReplica(t *testing.T) {
	r := startTestGateway(t)
	over := make(chan struct{})
	defer close(over)
	unresponsive := startHTTPEngine(t, func(_ http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		select {
		case <-over:
		case <-req.Context().Done():
		}
	})
	good := []string{startRawEngine(t, respondWith(rawOKResponse)), startRawEngine(t, respondWith(rawOKResponse))}
	r.addService("m", &pb.ServiceSpec{}, append(good, unresponsive)...)
	s := r.table.Load().services["m-1"]
	request := &exchange{c: &clientConn{}}
	var wg sync.WaitGroup
	for i := range 12 { // Each request is blamed for one crash. Together, the requests reach every replica.
		request.cachedFingerprint = 0
		request.c.req.Target = []byte("/v1/completions")
		request.body = fmt.Appendf(nil, `{"model":"m","n":%d}`, i)
		s.quarantine.blameCrash(request.fingerprint(), crash{replicaID: "gone", at: time.Now()})
		body := string(request.body)
		wg.Go(func() {
			if status, _, got := r.sendRequest("POST", "/v1/completions", body); status != 200 {
				t.Errorf("suspected request %d returned %d %s, want 200 from the responsive replica", i, status, got)
			}
		})
	}
	wg.Wait()
}

// TestRequestSuspectedOfCrashesWaitsForReplicaToReturn briefly removes one of two replicas. A
// request that is suspected of causing the crash may be harmless, so it must wait instead of
// failing.
func TestRequestSuspectedOfCrashesWaitsForReplicaToReturn(t *testing.T) {
	r := startTestGateway(t)
	good := []string{startRawEngine(t, respondWith(rawOKResponse)), startRawEngine(t, respondWith(rawOKResponse))}
	route := r.addService("m", &pb.ServiceSpec{ReplicasMin: 2}, good...)
	setReplicaCount := func(replicas int) {
		r.routes = &pb.ServiceRoutes{Index: r.routes.Index, Routes: []*pb.ServiceRoute{{JobId: "m-1", Name: "m", Models: route.Models, Service: route.Service,
			Endpoints: route.Endpoints[:replicas]}}}
		r.publishRoutes()
	}
	setReplicaCount(1)
	request := &exchange{c: &clientConn{}, requestState: requestState{body: []byte(`{"model":"m"}`)}}
	request.c.req.Target = []byte("/v1/completions")
	r.table.Load().services["m-1"].quarantine.blameCrash(request.fingerprint(), crash{replicaID: "gone", at: time.Now()})
	answered, waits := make(chan int, 1), make(chan struct{})
	go func() {
		status, _, _ := r.sendRequest("POST", "/v1/completions", string(request.body))
		answered <- status
	}()
	go func() { r.waitForQueuedRequest(); close(waits) }()
	select {
	case status := <-answered:
		t.Fatalf("the suspected request returned status %d immediately, want it queued until a replica returns", status)
	case <-waits:
	}
	setReplicaCount(2)
	if status := <-answered; status != 200 {
		t.Errorf("the queued request returned status %d after a replica returned, want 200", status)
	}
}

// TestClosedReplicaListenerIsDetected includes a listener that closes only after the connection
// is established.
func TestClosedReplicaListenerIsDetected(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	if isListenerGone(new(net.Dialer).DialContext, addr) {
		t.Error("isListenerGone() = true for an open listener, want false")
	}
	closesBehind := func(ctx context.Context, network, addr string) (net.Conn, error) {
		defer l.Close()
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	if !isListenerGone(closesBehind, addr) {
		t.Error("isListenerGone() = false for a listener that closes during the check, want true")
	}
	if !isListenerGone(new(net.Dialer).DialContext, addr) {
		t.Error("isListenerGone() = false for a closed listener, want true")
	}
}
