package docker

import (
	"context"
	"net"
	"net/http"
	"path/filepath"
	"strings"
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
	mux.HandleFunc("/version", func(http.ResponseWriter, *http.Request) {
		t.Error("the client requested /version, want Podman detected from /_ping")
	})
	mux.HandleFunc("POST /v1.41/libpod/containers/c/wait", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("interval") == "" {
			t.Error("the client's wait request has no interval parameter, want one")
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
		t.Errorf("Version() = %+v, want %+v", c.Version(), want)
	}
	if code, err := c.Wait(context.Background(), "c"); code != 3 || err != nil {
		t.Errorf("Wait() = %d, %v; want exit code 3", code, err)
	}
}

func TestPodmanUsesDefaultCDIDirectoriesSinceVersion54(t *testing.T) {
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{"/info": textResponseHandler(http.StatusOK, `{}`)})
	const dirs = "/etc/cdi /var/run/cdi"
	for _, v := range []struct{ kind, version, want string }{
		{"podman", "4.9.3", ""}, {"podman", "5.3.2", ""}, {"podman", "", ""}, {"docker", "20.10.24", ""},
		{"podman", "5.4.0", dirs}, {"podman", "5.10.1", dirs}, {"podman", "6.0.0-dev", dirs},
	} {
		c.version = RuntimeVersion{Kind: v.kind, Version: v.version}
		info, err := c.Info(t.Context())
		if got := strings.Join(info.CDISpecDirs, " "); got != v.want || err != nil {
			t.Errorf("%s %s: CDISpecDirs = %q (error %v), want %q", v.kind, v.version, got, err, v.want)
		}
	}
}
