package docker

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
)

// TestDaemonVersionIsCachedAcrossDials checks that the client requests Docker's version once, and
// again only if the daemon has changed or the cached response is unreadable.
func TestDaemonVersionIsCachedAcrossDials(t *testing.T) {
	version, asked := "20.10", 0
	mux := http.NewServeMux()
	mux.HandleFunc("/_ping", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Server", "Docker/"+version) })
	mux.HandleFunc("/version", func(w http.ResponseWriter, _ *http.Request) {
		asked++
		fmt.Fprintf(w, `{"Version": %q, "ApiVersion": "1.41", "MinAPIVersion": "1.12", "Components": [{"Name": "docker-init", "Version": "0.19"}]}`, version)
	})
	socket, file := filepath.Join(t.TempDir(), "sock"), filepath.Join(t.TempDir(), "engine.json")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	for _, step := range []struct {
		name, version string
		spoil         bool
		asked         int
	}{{"first", "20.10", false, 1}, {"again", "20.10", false, 1}, {"upgraded", "20.11", false, 2}, {"then", "20.11", false, 2}, {"cut short", "20.11", true, 3}} {
		version = step.version
		if step.spoil {
			if err := os.WriteFile(file, []byte(`{"Version": "20`), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		c, err := DialCached(t.Context(), socket, file)
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
		if want := (RuntimeVersion{Kind: "docker", Version: step.version, API: "1.41"}); asked != step.asked || c.Version() != want || !c.HasInit() {
			t.Errorf("%s: the client sent %d version requests, want %d; Version() = %+v and HasInit() = %v, want %+v and true",
				step.name, asked, step.asked, c.Version(), c.HasInit(), want)
		}
	}
}
