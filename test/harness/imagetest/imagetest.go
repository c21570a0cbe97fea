// Package imagetest builds container images, and serves them from a registry in the test's process.
package imagetest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// Registry listens on loopback until the test ends.
type Registry struct {
	*httptest.Server
	Addr      string
	BlobReads atomic.Int64 // downloads of layers and configurations

	t           testing.TB
	publishAddr string // serves the same images without a login
}

// StartRegistry starts an empty registry. If login has the form USER:PASSWORD, only that user can pull.
func StartRegistry(t testing.TB, login string) *Registry {
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	open := httptest.NewServer(images)
	t.Cleanup(open.Close)
	r := &Registry{t: t, publishAddr: open.Listener.Addr().String()}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if user, password, _ := req.BasicAuth(); login != "" && user+":"+password != login {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			http.Error(w, `{"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}`, http.StatusUnauthorized)
			return
		}
		if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
			r.BlobReads.Add(1)
		}
		images.ServeHTTP(w, req)
	}))
	t.Cleanup(r.Close)
	r.Addr = r.Listener.Addr().String()
	return r
}

// Publish stores an image as REPOSITORY:TAG, and returns its full name. The default platform is that of the test.
func (r *Registry) Publish(tag string, config v1.ConfigFile, layers ...[]byte) (image string) {
	r.t.Helper()
	config.OS = cmp.Or(config.OS, "linux")
	config.Architecture = cmp.Or(config.Architecture, runtime.GOARCH)
	config.RootFS.Type = "layers"
	built, err := mutate.ConfigFile(empty.Image, &config)
	must(r.t, err)
	for _, archive := range layers {
		layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive)), nil })
		must(r.t, err)
		built, err = mutate.AppendLayers(built, layer)
		must(r.t, err)
	}
	reference, err := name.ParseReference(r.publishAddr + "/" + tag)
	must(r.t, err)
	must(r.t, remote.Write(reference, built))
	return r.Addr + "/" + tag
}

// Entry is a member of a layer.
type Entry struct {
	tar.Header
	Data string
}

// File returns a regular file.
func File(name, data string) Entry {
	return Entry{Header: tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644, Size: int64(len(data))}, Data: data}
}

// Dir returns a directory that belongs to the user and the group with the ID owner.
func Dir(name string, owner int) Entry {
	return Entry{Header: tar.Header{Name: name, Typeflag: tar.TypeDir, Mode: 0o755, Uid: owner, Gid: owner}}
}

// Symlink returns a symbolic link.
func Symlink(name, target string) Entry {
	return Entry{Header: tar.Header{Name: name, Typeflag: tar.TypeSymlink, Mode: 0o777, Linkname: target}}
}

// HardLink returns another name of the file at target.
func HardLink(name, target string) Entry {
	return Entry{Header: tar.Header{Name: name, Typeflag: tar.TypeLink, Mode: 0o644, Linkname: target}}
}

// Layer returns an archive. If the last entry has less data than its size, the archive ends after that data.
func Layer(t testing.TB, entries ...Entry) []byte {
	t.Helper()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, e := range entries {
		must(t, w.WriteHeader(&e.Header))
		_, err := io.WriteString(w, e.Data)
		must(t, err)
		if int64(len(e.Data)) < e.Size {
			return archive.Bytes()
		}
	}
	must(t, w.Close())
	return archive.Bytes()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
