// Package console embeds the bundled web console from the dist directory and serves its static
// assets. The console fetches all cluster data from the HTTP API, so this package has no access to
// cluster state.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"
)

//go:embed dist
var dist embed.FS

const (
	indexPage    = "index.html"
	notBuiltPage = "none.html" // served instead of indexPage if npm was missing at build time

	defaultCSP = "default-src 'self'; frame-ancestors 'none'"
	// shellCSP allows inline styles, which the terminal uses for its font and colors.
	shellCSP = defaultCSP + "; style-src 'self' 'unsafe-inline'"
)

// appRoutes are the first path segments for which indexPage is served. The page's script handles
// the rest of the path.
var appRoutes = map[string]bool{
	"": true, "jobs": true, "compare": true, "logs": true, "nodes": true, "queues": true, "services": true, "artifacts": true,
	"volumes": true, "overview": true, "new": true, "shell": true, "sso": true,
}

// contentTypes maps the extensions of esbuild's output to MIME types. The host's MIME table may
// differ.
var contentTypes = map[string]string{".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
	".svg": "image/svg+xml", ".txt": "text/plain; charset=utf-8"}

// asset is a file from dist, prepared for serving.
type asset struct {
	contentType, etag string
	body, gzipped     []byte
}

// loadAssets reads and compresses all of dist on first use, because most servers never serve the
// console.
var loadAssets = sync.OnceValue(func() map[string]*asset {
	all := map[string]*asset{}
	_ = fs.WalkDir(dist, "dist", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		body, err := dist.ReadFile(name)
		if err != nil {
			return err
		}
		var gzipped bytes.Buffer
		w, _ := gzip.NewWriterLevel(&gzipped, gzip.BestCompression)
		_, _ = w.Write(body)
		_ = w.Close()
		sum := sha256.Sum256(body)
		contentType := contentTypes[path.Ext(name)]
		if contentType == "" {
			contentType = mime.TypeByExtension(path.Ext(name))
		}
		all[strings.TrimPrefix(name, "dist/")] = &asset{contentType: contentType, etag: `"` + hex.EncodeToString(sum[:12]) + `"`, body: body, gzipped: gzipped.Bytes()}
		return nil
	})
	return all
})

// isBuilt reports whether the console was built into this binary.
func isBuilt() bool { return loadAssets()[indexPage] != nil }

// findAsset returns the asset for a URL path and the Content-Security-Policy to send with it. f is
// nil if the path does not belong to the console.
func findAsset(at string) (f *asset, csp string) {
	name := strings.TrimPrefix(path.Clean(at), "/")
	first, _, _ := strings.Cut(name, "/")
	switch {
	case name != indexPage && name != notBuiltPage && loadAssets()[name] != nil:
		return loadAssets()[name], defaultCSP
	case !appRoutes[first]:
		return nil, ""
	case !isBuilt():
		return loadAssets()[notBuiltPage], defaultCSP
	case first == "shell":
		return loadAssets()[indexPage], shellCSP
	}
	return loadAssets()[indexPage], defaultCSP
}

// TryServe serves a console page or asset. If the request is for something else, it writes nothing
// and returns false. The files contain no secrets and need no authentication.
func TryServe(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return false
	}
	f, csp := findAsset(r.URL.Path)
	if f == nil {
		return false
	}
	h := w.Header()
	h.Set("Content-Security-Policy", csp)
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache") // revalidate cached files by ETag
	h.Set("ETag", f.etag)
	h.Set("Vary", "Accept-Encoding")
	if strings.Contains(r.Header.Get("If-None-Match"), f.etag) {
		w.WriteHeader(http.StatusNotModified)
		return true
	}
	body := f.body
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		body = f.gzipped
		h.Set("Content-Encoding", "gzip")
	}
	h.Set("Content-Type", f.contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if r.Method == http.MethodGet {
		_, _ = w.Write(body) // fails only if the client has disconnected
	}
	return true
}
