package container

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec/docker"
)

// fakeRuntime is a fake container runtime with a set of local images and a set of images in its
// registry.
type fakeRuntime struct {
	here, there map[string]string // local and registry images: ID by reference
	room        int               // maximum number of local images, or 0 for no limit
}

// handleRequest responds to API requests as Docker 20.10 does.
func (p *fakeRuntime) handleRequest(w http.ResponseWriter, r *http.Request) {
	refuse := func(status int, message string) {
		w.WriteHeader(status)
		_, _ = fmt.Fprintf(w, `{"message": %q}`, message)
	}
	_, path, _ := strings.Cut(r.URL.Path, "/v1.41")
	reference := strings.TrimSuffix(strings.TrimPrefix(path, "/images/"), "/json")
	switch {
	case r.URL.Path == "/version":
		_, _ = io.WriteString(w, `{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}`)
	case path == "/info":
		_, _ = io.WriteString(w, `{"DockerRootDir": "/"}`)
	case path == "/containers/json":
		_, _ = io.WriteString(w, `[]`)
	case path == "/images/json":
		var list []map[string]string
		for _, id := range slices.Sorted(maps.Values(p.here)) {
			list = append(list, map[string]string{"Id": id})
		}
		_ = json.NewEncoder(w).Encode(list)
	case path == "/images/create":
		wanted := r.URL.Query().Get("fromImage")
		if id := p.there[wanted]; id == "" {
			refuse(http.StatusNotFound, "manifest for "+wanted+" not found: manifest unknown: manifest unknown")
		} else if p.room > 0 && len(p.here) >= p.room {
			_, _ = io.WriteString(w, `{"error": "failed to register layer: write /bulk: no space left on device"}`)
		} else {
			p.here[wanted] = id
		}
	case r.Method == http.MethodDelete:
		maps.DeleteFunc(p.here, func(name, id string) bool { return name == reference || id == reference })
	default:
		p.handleImageInspect(w, refuse, reference)
	}
}

func (p *fakeRuntime) handleImageInspect(w io.Writer, refuse func(int, string), reference string) {
	for name, id := range p.here {
		if name == reference || id == reference {
			image := docker.Image{ID: id}
			if strings.Contains(name, "@") {
				image.RepoDigests = []string{name}
			} else {
				image.RepoTags = []string{name}
				if digest := "team/train@" + id; p.there[digest] != "" {
					image.RepoDigests = []string{digest}
				}
			}
			_ = json.NewEncoder(w).Encode(image)
			return
		}
	}
	refuse(http.StatusNotFound, "No such image: "+reference)
}

// newTestImageResolver returns an ImageResolver for team/train:1 that is connected to the fake
// runtime p.
func newTestImageResolver(t *testing.T, p *fakeRuntime) *ImageResolver {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(p.handleRequest)}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	e, err := docker.Dial(t.Context(), socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("HOME", t.TempDir()) // An empty home directory has no registry credentials.
	f := &ImageResolver{Client: e, Name: "team/train:1", Node: "n1", Store: ImageStore{Dir: t.TempDir()}, LogNotice: func(string) {}, SetWaitReason: func(string) {},
		Retry: func(_ context.Context, attempt func() error) error { return attempt() }}
	t.Cleanup(f.Close)
	return f
}

// TestNodeUsesImageDigestPinnedByAnotherRank checks how a node obtains the exact image that another
// rank has already resolved.
func TestNodeUsesImageDigestPinnedByAnotherRank(t *testing.T) {
	for _, c := range []struct {
		name    string
		there   map[string]string
		lookups int
		want    string
	}{
		{"its registry has it", map[string]string{"team/train@two": "two"}, 1, "{two team/train@two 1 false}"},
		{"it was dropped, and the tag leads elsewhere", map[string]string{"team/train:1": "three", "team/train@three": "three"}, 1, "{three team/train@three 2 false}"},
		{"a node's old one was dropped", map[string]string{"team/train:1": "three", "team/train@three": "three"}, 0, "{three team/train@three 1 false}"},
		{"no registry ever had it", nil, 0, "{one  0 true}"},
		{"it was dropped, and the tag with it", nil, 1, "image team/train:1 was not found in registry docker.io (check the image name and tag)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newTestImageResolver(t, &fakeRuntime{here: map[string]string{"team/train:1": "one"}, there: c.there})
			_, found, err := f.ResolvePeerImage(t.Context(), ResolvedImage{ID: "two", Reference: "team/train@two", Lookups: c.lookups})
			got := fmt.Sprint(found)
			if err != nil {
				got = err.Error()
			}
			if got != c.want {
				t.Errorf("Resolve() = %s, want %s", got, c.want)
			}
		})
	}
}

// TestFullDiskEvictsOnlyImagesPulledByLlmos checks that a pull on a full disk removes an unused
// image that llmos pulled, and never an image that a user pulled.
func TestFullDiskEvictsOnlyImagesPulledByLlmos(t *testing.T) {
	p := &fakeRuntime{here: map[string]string{"mine:1": "mine"}, there: map[string]string{"team/train:1": "one", "team/train:2": "two"}, room: 2}
	f := newTestImageResolver(t, p)
	if _, found, err := f.Resolve(t.Context()); err != nil || found.ID != "one" || found.Lookups != 1 {
		t.Fatalf("Resolve() = %v, %v; want image \"one\" after 1 lookup", found, err)
	}
	next := *f
	next.Name, next.pin = "team/train:2", nil
	defer next.Close()
	want := "node n1 does not have enough disk space for image team/train:2 (free space on the node; llmos removes only unused images that it pulled itself)"
	if _, _, err := next.Resolve(t.Context()); err == nil || err.Error() != want {
		t.Errorf("Resolve() returned %v while the other image is reserved for a task, want %q", err, want)
	}
	f.Close()
	f.pin = nil
	if _, found, err := next.Resolve(t.Context()); err != nil || found.ID != "two" {
		t.Errorf("Resolve() = %v, %v; want image \"two\"", found, err)
	}
	if got := fmt.Sprint(p.here); got != "map[mine:1:mine team/train:2:two]" {
		t.Errorf("the runtime has the images %s, want only mine:1 and team/train:2", got)
	}
}
