package gateway

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestRequestBodiesShareOneMemoryBudget checks that the total memory of buffered request bodies is
// limited, and is released when a request finishes.
func TestRequestBodiesShareOneMemoryBudget(t *testing.T) {
	r := startTestGateway(t, func(c *Config) { c.MaxBodyMemory = 1 << 20 })
	started, finish := make(chan struct{}, 1), make(chan struct{})
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		started <- struct{}{}
		<-finish
		_, _ = io.WriteString(w, "{}")
	}))
	long := `,"user":"` + strings.Repeat("x", 600_000) + `"`
	done := make(chan int)
	for range 2 {
		go func() {
			resp, _ := r.postChatCompletion("m", long)
			done <- resp.StatusCode
		}()
		<-started
		resp, body := r.postChatCompletion("m", long)
		if resp.StatusCode != 503 || resp.Header.Get("Retry-After") == "" || !strings.Contains(body, "1048576 bytes") {
			t.Errorf("a second large request over the memory budget returned %d %v %s, want 503 with Retry-After and the budget size",
				resp.StatusCode, resp.Header, body)
		}
		finish <- struct{}{}
		if status := <-done; status != 200 {
			t.Errorf("the first large request returned status %d, want 200", status)
		}
	}
}

func TestIdleConnectionsAreClosedAtConnectionLimit(t *testing.T) {
	r := startTestGateway(t, func(c *Config) { c.MaxClients = 3 })
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	for range 10 {
		nc := r.dial()
		defer nc.Close()
		if _, err := io.WriteString(nc, rawChatRequest(`{"model":"m"}`)); err != nil {
			t.Fatal(err)
		}
		if resp, err := http.ReadResponse(bufio.NewReader(nc), nil); err != nil || resp.StatusCode != 200 {
			t.Fatalf("ReadResponse() with a connection limit = %v, %v, want status 200", resp, err)
		}
	}
}

func TestMemoryBudgetReservesAndReleasesBytes(t *testing.T) {
	m := newMemoryBudget(10)
	if !m.tryReserve(6) || m.tryReserve(5) || !m.tryReserve(4) || m.tryReserve(1) {
		t.Error("tryReserve() of 6, 5, 4 and 1 bytes from a 10-byte budget did not return true, false, true and false")
	}
	m.release(4)
	if !m.tryReserve(3) {
		t.Error("tryReserve(3) after release(4) = false, want true")
	}
	if n := maxClientsForFDLimit(1); n != 1 {
		t.Errorf("maxClientsForFDLimit(1) = %d, want 1", n)
	}
}
