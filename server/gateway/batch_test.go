package gateway

import (
	"io"
	"net/http"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestBatchBacklogIsIncludedInTrafficReport checks that the gateway reports the requests that a
// batch has not sent yet, so that the service can scale up.
func TestBatchBacklogIsIncludedInTrafficReport(t *testing.T) {
	r := newRig(t)
	release, status := make(chan struct{}), make(chan int, 1)
	r.service("m", &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, _ *http.Request) { <-release; _, _ = io.WriteString(w, "{}") }))
	go func() {
		got, _, _ := r.with("POST", "/v1/completions", `{"model": "m"}`, "X-Llmos-Priority", "batch", "X-Llmos-Waiting", "b 480")
		status <- got
	}()
	defer func() {
		if close(release); <-status != http.StatusOK {
			t.Error("it is not answered")
		}
	}()
	for waiting := int32(0); waiting != 480; {
		<-r.told
		r.mu.Lock()
		for _, s := range r.reports[len(r.reports)-1].Services {
			waiting = s.Waiting
		}
		r.mu.Unlock()
	}
}

// TestBusyServiceRejectsBatchRequestsButQueuesInteractiveOnes checks that a batch-priority request is rejected
// while all replicas are busy, whereas a normal request waits in the queue.
func TestBusyServiceRejectsBatchRequestsButQueuesInteractiveOnes(t *testing.T) {
	r := newRig(t)
	taken, release := make(chan string, 2), make(chan struct{})
	addr := engineOf(t, func(w http.ResponseWriter, req *http.Request) {
		taken <- req.URL.Path
		<-release
		_, _ = io.WriteString(w, "{}")
	})
	r.service("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Concurrency: 1}}, addr)
	r.publish()
	statuses := make(chan int, 2)
	ask := func(fields ...string) int {
		status, _, _ := r.with("POST", "/v1/completions", `{"model": "m"}`, fields...)
		return status
	}
	go func() { statuses <- ask("X-Llmos-Priority", "batch") }() // The replica is still idle.
	<-taken
	if status := ask("x-llmos-priority", "Batch"); status != http.StatusTooManyRequests {
		t.Errorf("a batch beside a busy replica: %d", status)
	}
	go func() { statuses <- ask() }()
	close(release)
	for range 2 {
		if status := <-statuses; status != http.StatusOK {
			t.Errorf("status %d", status)
		}
	}
}
