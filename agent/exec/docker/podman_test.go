package docker

import (
	"context"
	"net"
	"net/http"
	"path/filepath"
	"testing"
)

// TestPodmanIsDetectedFromPing checks that the client recognizes Podman from the ping response and
// skips the version request, which takes Podman seconds. The client must also use Podman's own API
// to wait for a container.
func TestPodmanIsDetectedFromPing(t *testing.T) {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/_ping", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("API-Version", "1.41")
		w.Header().Set("Libpod-API-Version", "4.3.1")
		_, _ = w.Write([]byte("OK"))
	})
	mux.HandleFunc("/version", func(http.ResponseWriter, *http.Request) { t.Error("it is asked for its version") })
	mux.HandleFunc("POST /v1.41/libpod/containers/c/wait", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("interval") == "" {
			t.Error("it looks without a pause")
		}
		_, _ = w.Write([]byte("3\n"))
	})
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	c, err := Dial(context.Background(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if want := (RuntimeVersion{Kind: "podman", Version: "4.3.1", API: "1.41"}); c.Version() != want {
		t.Errorf("it is %+v, want %+v", c.Version(), want)
	}
	if code, err := c.Wait(context.Background(), "c"); code != 3 || err != nil {
		t.Errorf("it ended with %d, %v", code, err)
	}
}
