package console

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func get(at string, headers ...string) (*httptest.ResponseRecorder, bool) {
	r := httptest.NewRequest(http.MethodGet, at, nil)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	return w, TryServe(w, r)
}

// TestConsoleServesPageRoutesWithSecurityHeaders must pass with and without the bundled console. A
// plain go build embeds only a page that explains how to build the console.
func TestConsoleServesPageRoutesWithSecurityHeaders(t *testing.T) {
	for _, at := range []string{"/", "/jobs/train-1", "/jobs/train-1/logs?rank=3", "/nodes", "/new", "/jobs/../nodes"} {
		w, ours := get(at)
		if h := w.Result().Header; !ours || w.Code != 200 || !strings.HasPrefix(h.Get("Content-Type"), "text/html") ||
			h.Get("Content-Security-Policy") != "default-src 'self'; frame-ancestors 'none'" || h.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s: %v %d %v", at, ours, w.Code, h)
		}
	}
	for _, at := range []string{"/api/v1/jobs", "/v1/models", "/jobsx", "/metrics", "/index.html", "/dist/none.html", "/../console.go"} {
		if w, ours := get(at); ours || w.Body.Len() > 0 {
			t.Errorf("%s is answered by the console: %d %s", at, w.Code, w.Body)
		}
	}
	if w := httptest.NewRecorder(); TryServe(w, httptest.NewRequest(http.MethodPost, "/", nil)) {
		t.Error("a POST is answered by the console")
	}
}

func TestConsoleSupportsETagAndGzip(t *testing.T) {
	plain, _ := get("/")
	tag := plain.Result().Header.Get("ETag")
	if w, _ := get("/", "If-None-Match: "+tag); tag == "" || w.Code != http.StatusNotModified || w.Body.Len() > 0 {
		t.Errorf("with the ETag %s: %d, %d bytes", tag, w.Code, w.Body.Len())
	}
	gzipped, _ := get("/", "Accept-Encoding: br, gzip")
	r, err := gzip.NewReader(gzipped.Body)
	if err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(r); err != nil || string(text) != plain.Body.String() {
		t.Errorf("packed, the page is %d bytes and %v; plain %d", len(text), err, plain.Body.Len())
	}
}

// TestConsoleBundleStaysWithinSizeBudget limits the compressed size of the first page's script and
// of all assets together.
func TestConsoleBundleStaysWithinSizeBudget(t *testing.T) {
	if !isBuilt() {
		t.Skip("this tree has no console: make build bundles it")
	}
	const first, all = 60 << 10, 250 << 10
	sum, begin := 0, len(loadAssets()["main.js"].gzipped)
	for name, f := range loadAssets() {
		sum += len(f.gzipped)
		if strings.Contains(string(loadAssets()["main.js"].body), `from"./`+name+`"`) {
			begin += len(f.gzipped)
		}
	}
	t.Logf("%d bytes of script at first, %d in all", begin, sum)
	if begin > first || sum > all {
		t.Errorf("the first page needs %d bytes of script, at most %d; all files are %d, at most %d", begin, first, sum, all)
	}
}
