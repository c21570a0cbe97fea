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
		r := newRig(t)
		r.progressTimeout = 100 * time.Millisecond
		over := make(chan struct{})
		unresponsive := engineOf(t, func(w http.ResponseWriter, req *http.Request) {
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
		works := engineOf(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", kind)
			_, _ = io.WriteString(w, "data: {}\n\n")
		})
		r.service("m", &pb.ServiceSpec{}, unresponsive, works)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 10 {
					if resp, body := r.post("m", more); resp.StatusCode != 200 || body != "data: {}\n\n" {
						t.Errorf("%s: %d %q", kind, resp.StatusCode, body)
					}
				}
			})
		}
		wg.Wait()
		s := r.table.Load().services["m-1"]
		s.mu.Lock()
		if s.balancer.IsUnresponsive("m-1_1") {
			t.Error("the replica that works is left out")
		}
		s.mu.Unlock()
		close(over)
	}
}

// TestUnhealthyReplicasAreUsedAsLastResort checks that replicas that are too busy to pass their
// health checks still get requests if no healthy replica exists.
func TestUnhealthyReplicasAreUsedAsLastResort(t *testing.T) {
	r := newRig(t)
	route := r.service("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 1}}, script(t, answers(ok200)), script(t, answers(ok200)))
	unhealthy := func(was *pb.ServiceRoute, from int) *pb.ServiceRoute {
		is := proto.CloneOf(was)
		for _, e := range is.Endpoints[from:] {
			e.Ready = false
		}
		return is
	}
	r.routes.Routes = []*pb.ServiceRoute{unhealthy(route, 0)}
	r.publish()
	for range 3 {
		if resp, body := r.post("m", ""); resp.StatusCode != 200 {
			t.Errorf("%d %s", resp.StatusCode, body)
		}
	}
	started := unhealthy(r.service("new", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{QueueMs: 1}}), 0) // This service's replica has never been ready.
	started.Endpoints = []*pb.Endpoint{{JobId: "new-1_0", Addr: script(t, answers(ok200))}}
	r.routes.Routes = []*pb.ServiceRoute{started}
	r.publish()
	if resp, body := r.post("new", ""); resp.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a replica that still starts was asked: %d %s", resp.StatusCode, body)
	}
}

// TestHungRequestTriesThirdReplicaIfSecondCrashes covers a request that hangs on one replica and
// whose second replica crashes. The gateway must try a third replica.
func TestHungRequestTriesThirdReplicaIfSecondCrashes(t *testing.T) {
	r := newRig(t)
	r.progressTimeout = 100 * time.Millisecond
	over := make(chan struct{})
	defer close(over)
	unresponsive := engineOf(t, func(_ http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		select {
		case <-over:
		case <-req.Context().Done():
		}
	})
	cuts := engineOf(t, func(_ http.ResponseWriter, _ *http.Request) { panic(http.ErrAbortHandler) })
	r.service("m", &pb.ServiceSpec{}, unresponsive, cuts, script(t, answers(ok200)))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 3 {
				if resp, body := r.post("m", ""); resp.StatusCode != 200 {
					t.Errorf("%d %s", resp.StatusCode, body)
				}
			}
		})
	}
	wg.Wait()
}
