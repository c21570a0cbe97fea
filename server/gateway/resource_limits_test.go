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
	r := newRig(t, func(c *Config) { c.MaxBodyMemory = 1 << 20 })
	started, finish := make(chan struct{}, 1), make(chan struct{})
	r.service("m", &pb.ServiceSpec{}, engineOf(t, func(w http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		started <- struct{}{}
		<-finish
		_, _ = io.WriteString(w, "{}")
	}))
	long := `,"user":"` + strings.Repeat("x", 600_000) + `"`
	done := make(chan int)
	for range 2 {
		go func() {
			resp, _ := r.post("m", long)
			done <- resp.StatusCode
		}()
		<-started
		resp, body := r.post("m", long)
		if resp.StatusCode != 503 || resp.Header.Get("Retry-After") == "" || !strings.Contains(body, "1048576 bytes") {
			t.Errorf("beside another long request: %d %v %s", resp.StatusCode, resp.Header, body)
		}
		finish <- struct{}{}
		if status := <-done; status != 200 {
			t.Errorf("the first request: %d", status)
		}
	}
}

func TestIdleConnectionsAreClosedAtConnectionLimit(t *testing.T) {
	r := newRig(t, func(c *Config) { c.MaxClients = 3 })
	r.service("m", &pb.ServiceSpec{}, script(t, answers(ok200)))
	for range 10 {
		nc := r.dial()
		defer nc.Close()
		if _, err := io.WriteString(nc, ask(`{"model":"m"}`)); err != nil {
			t.Fatal(err)
		}
		if resp, err := http.ReadResponse(bufio.NewReader(nc), nil); err != nil || resp.StatusCode != 200 {
			t.Fatalf("%v %v", resp, err)
		}
	}
}

func TestMemoryBudgetReservesAndReleasesBytes(t *testing.T) {
	m := newMemoryBudget(10)
	if !m.tryReserve(6) || m.tryReserve(5) || !m.tryReserve(4) || m.tryReserve(1) {
		t.Error("6 and 4 of 10 bytes can be taken, and no more")
	}
	m.release(4)
	if !m.tryReserve(3) {
		t.Error("what was given back cannot be taken")
	}
	if n := maxClientsForFDLimit(1); n != 1 {
		t.Errorf("%d clients, want at most 1", n)
	}
}
