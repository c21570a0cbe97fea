package gateway

import (
	"io"
	"net/http"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestBatchBacklogIsIncludedInTrafficReport checks that the gateway reports the requests that a
// batch has not sent yet, so that the service can scale up.
func TestBatchBacklogIsIncludedInTrafficReport(t *testing.T) {
	r := startTestGateway(t)
	release, status := make(chan struct{}), make(chan int, 1)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) { <-release; _, _ = io.WriteString(w, "{}") }))
	go func() {
		got, _, _ := r.sendRequest("POST", "/v1/completions", `{"model": "m"}`, "X-Llmos-Priority", "batch", "X-Llmos-Waiting", "b 480")
		status <- got
	}()
	defer func() {
		if close(release); <-status != http.StatusOK {
			t.Error("the batch request did not return status 200 after the engine was released")
		}
	}()
	wait.Receive(t, "a traffic report with 480 queued requests", r.reported, func(struct{}) bool {
		var waiting int32
		r.mu.Lock()
		for _, s := range r.reports[len(r.reports)-1].Services {
			waiting = s.Waiting
		}
		r.mu.Unlock()
		return waiting == 480
	})
}

// TestBusyServiceRejectsBatchRequestsButQueuesInteractiveOnes checks that a batch-priority request
// is rejected while all replicas are busy, whereas a normal request waits in the queue.
func TestBusyServiceRejectsBatchRequestsButQueuesInteractiveOnes(t *testing.T) {
	r := startTestGateway(t)
	taken, release := make(chan string, 2), make(chan struct{})
	addr := startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		taken <- req.URL.Path
		<-release
		_, _ = io.WriteString(w, "{}")
	})
	r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Concurrency: 1}}, addr)
	r.publishRoutes()
	statuses := make(chan int, 2)
	ask := func(fields ...string) int {
		status, _, _ := r.sendRequest("POST", "/v1/completions", `{"model": "m"}`, fields...)
		return status
	}
	go func() { statuses <- ask("X-Llmos-Priority", "batch") }() // The replica is still idle.
	<-taken
	if status := ask("x-llmos-priority", "Batch"); status != http.StatusTooManyRequests {
		t.Errorf("a batch request to a service with a busy replica returned status %d, want 429", status)
	}
	go func() { statuses <- ask() }()
	close(release)
	for range 2 {
		if status := <-statuses; status != http.StatusOK {
			t.Errorf("an interactive request to the busy service returned status %d, want 200", status)
		}
	}
}
