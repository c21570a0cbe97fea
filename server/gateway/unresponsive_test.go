package gateway

import (
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// TestRequestToHungReplicaIsServedByOtherReplica uses a replica that accepts requests, and may
// start a stream, but never sends a body.
func TestRequestToHungReplicaIsServedByOtherReplica(t *testing.T) {
	for kind, more := range map[string]string{"application/json": "", "text/event-stream": `,"stream":true`} {
		r := startTestGateway(t)
		r.progressTimeout = 100 * time.Millisecond
		over := make(chan struct{})
		unresponsive := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			_, _ = io.Copy(io.Discard, req.Body)
			if kind != "application/json" {
				w.Header().Set("Content-Type", kind)
				_ = http.NewResponseController(w).Flush()
			}
			select {
			case <-over:
			case <-req.Context().Done():
			}
		})
		works := startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", kind)
			_, _ = io.WriteString(w, "data: {}\n\n")
		})
		r.addService("m", &pb.ServiceSpec{}, unresponsive, works)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 10 {
					if resp, body := r.postChatCompletion("m", more); resp.StatusCode != 200 || body != "data: {}\n\n" {
						t.Errorf("%s: a request to a service with one hung replica returned %d %q, want 200 from the other replica",
							kind, resp.StatusCode, body)
					}
				}
			})
		}
		wg.Wait()
		s := r.table.Load().services["m-1"]
		s.mu.Lock()
		if s.balancer.IsUnresponsive("m-1_1") {
			t.Error("IsUnresponsive() = true for the working replica m-1_1, want false")
		}
		s.mu.Unlock()
		close(over)
	}
}

// TestUnhealthyReplicasAreUsedAsLastResort checks that replicas that are too busy to pass their
// health checks still get requests if no healthy replica exists.
func TestUnhealthyReplicasAreUsedAsLastResort(t *testing.T) {
	r := startTestGateway(t)
	route := r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 1}}, startRawEngine(t, respondWith(rawOKResponse)), startRawEngine(t, respondWith(rawOKResponse)))
	unhealthy := func(was *pb.ServiceRoute, from int) *pb.ServiceRoute {
		is := proto.CloneOf(was)
		for _, e := range is.Endpoints[from:] {
			e.Ready = false
		}
		return is
	}
	r.routes.Routes = []*pb.ServiceRoute{unhealthy(route, 0)}
	r.publishRoutes()
	for range 3 {
		if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 {
			t.Errorf("a request to a service with only unhealthy replicas returned %d %s, want 200", resp.StatusCode, body)
		}
	}
	started := unhealthy(r.addService("new", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 1}}), 0) // This service's replica has never been ready.
	started.Endpoints = []*pb.Endpoint{{JobId: "new-1_0", Addr: startRawEngine(t, respondWith(rawOKResponse))}}
	r.routes.Routes = []*pb.ServiceRoute{started}
	r.publishRoutes()
	if resp, body := r.postChatCompletion("new", ""); resp.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a request to a service whose only replica is still starting returned %d %s, want 503", resp.StatusCode, body)
	}
}

// TestHungRequestTriesThirdReplicaIfSecondCrashes covers a request that hangs on one replica and
// whose second replica crashes. The gateway must try a third replica.
func TestHungRequestTriesThirdReplicaIfSecondCrashes(t *testing.T) {
	r := startTestGateway(t)
	r.progressTimeout = 100 * time.Millisecond
	over := make(chan struct{})
	defer close(over)
	unresponsive := startHTTPEngine(t, func(_ http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		select {
		case <-over:
		case <-req.Context().Done():
		}
	})
	cuts := startHTTPEngine(t, func(_ http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) })
	r.addService("m", &pb.ServiceSpec{}, unresponsive, cuts, startRawEngine(t, respondWith(rawOKResponse)))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 3 {
				if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 {
					t.Errorf("a request after one hung and one crashed replica returned %d %s, want 200 from the third replica",
						resp.StatusCode, body)
				}
			}
		})
	}
	wg.Wait()
}
