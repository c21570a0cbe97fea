package agent

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"llmos/agent/probe"
)

// BenchmarkGet measures one HTTP probe, including the work of the in-process server.
func BenchmarkGet(b *testing.B) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	k := newProber(loopbackAddr)
	q := probe.Spec{Path: "/health", Port: server.Listener.Addr().(*net.TCPAddr).Port, Timeout: time.Minute}
	for b.Loop() {
		if a := k.runProbe(b.Context(), "", q); !a.OK {
			b.Fatalf("runProbe() = %+v, want success", a)
		}
	}
}
