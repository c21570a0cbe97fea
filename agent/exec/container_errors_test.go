package exec

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// TestRealRuntimeErrorsAreExplained checks that errors from the installed container runtimes reach
// the user as one clear sentence. The runtimes' wording changes between releases.
func TestRealRuntimeErrorsAreExplained(t *testing.T) {
	registry := startRegistry(t)
	forEachRuntime(t, func(t *testing.T, e *testRuntime) { checkRuntimeErrorsAreExplained(t, e, registry) })
}

func checkRuntimeErrorsAreExplained(t *testing.T, e *testRuntime, registry *rig.Registry) {
	if err := e.Publish(t.Context(), registry.Addr+"/team/train:1"); err != nil {
		t.Fatal(err)
	}
	behind := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: registry.Addr})
	damaged := startHTTPServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		behind.ServeHTTP(&corruptingResponseWriter{ResponseWriter: w, on: strings.Contains(r.URL.Path, "/blobs/")}, r)
	}))
	locked := startHTTPServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", `Basic realm="lab"`)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = w.Write([]byte(`{"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}`))
	}))
	file, logins := filepath.Join(t.TempDir(), "file"), t.TempDir()
	for path, text := range map[string]string{file: "", filepath.Join(logins, "config.json"): `{"auths": {"` + locked + `": {"auth": "bWU6b2xk"}}}`} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	image := func(name string) func(*Spec) { return func(s *Spec) { s.Image = name } }
	mount := func(source, target string) func(*Spec) {
		return func(s *Spec) { s.Mounts = []Mount{{Source: source, Target: target}} }
	}
	private := locked + "/team/train:1"
	advice := " (run: llmos secret login " + locked + " --queue vision --username USER)"
	for _, c := range []struct {
		name, logins string
		change       func(*Spec)
		reason       string
	}{
		{"absent", "", image(registry.Addr + "/team/trian:1"), "image " + registry.Addr + "/team/trian:1 was not found in registry " + registry.Addr + " (check"},
		{"damaged", "", image(damaged + "/team/train:1"), "registry " + damaged + " sent a corrupt copy of image " + damaged + "/team/train:1"},
		{"no login", "/no/such", image(private),
			"registry " + locked + " requires authentication for image " + private + ", but queue vision has no login" + advice},
		{"an old login", logins, image(private),
			"registry " + locked + " rejected the login, which may have expired" + advice},
		{"no name", "", image(registry.Addr + "/team//train:1"), "invalid image name " + registry.Addr + "/team//train:1"},
		{"mounted at the kernel's", "", mount(logins, "/proc/x"), "directory " + logins + " on node n1 cannot be mounted at /proc/x in image " + rig.EngineImage + ": the target path is reserved by the kernel"},
		{"a file for a folder", "", mount(file, "/bin"), "directory " + file + " on node n1 cannot be mounted at /bin in image " + rig.EngineImage + ": one path is a file"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("HOME", t.TempDir())
			t.Setenv("DOCKER_CONFIG", c.logins)
			d := newContainerDriver(t, e)
			end := waitForTaskExit(t, startContainerTask(t, d, e, newTaskDir(t, d), "true", func(s *Spec) {
				s.RetryTimeoutMS = 1
				s.Registry.Queue = "vision"
				c.change(s)
			}))
			if end.State != Failed || !strings.HasPrefix(end.Reason, c.reason) {
				t.Errorf("the container task failed with the reason\n%s\nwant the prefix\n%s", end.Reason, c.reason)
			}
		})
	}
}

// startHTTPServer serves h on a loopback port and returns the address.
func startHTTPServer(t *testing.T, h http.Handler) (addr string) {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// corruptingResponseWriter is an http.ResponseWriter that corrupts the last byte of each write.
type corruptingResponseWriter struct {
	http.ResponseWriter
	on bool
}

func (d *corruptingResponseWriter) Write(b []byte) (int, error) {
	if d.on && len(b) > 0 {
		b = slices.Clone(b)
		b[len(b)-1] ^= 1
	}
	return d.ResponseWriter.Write(b)
}
