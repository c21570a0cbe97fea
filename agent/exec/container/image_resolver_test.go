package container

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec/docker"
	"llmos/proto/registryauth"
)

// fakeRuntime is a fake container runtime with a set of local images and a set of images in its
// registry.
type fakeRuntime struct {
	here, there map[string]string // local and registry images: ID by reference
	room        int               // maximum number of local images, or 0 for no limit
	isDown      bool              // the registry refuses connections
	password    string            // of the registry; empty if the images are public
}

// handleRequest responds to API requests as Docker 20.10 does.
func (p *fakeRuntime) handleRequest(w http.ResponseWriter, r *http.Request) {
	refuse := func(status int, message string) {
		w.WriteHeader(status)
		_, _ = fmt.Fprintf(w, `{"message": %q}`, message)
	}
	_, path, _ := strings.Cut(r.URL.Path, "/v1.41")
	reference := strings.TrimSuffix(strings.TrimPrefix(path, "/images/"), "/json")
	login, _ := base64.URLEncoding.DecodeString(r.Header.Get("X-Registry-Auth"))
	checked, isCheck := strings.CutPrefix(reference, "/distribution/")
	needsRegistry := isCheck || path == "/images/create"
	switch {
	case needsRegistry && p.isDown:
		refuse(http.StatusInternalServerError, "dial tcp: connect: connection refused")
	case needsRegistry && !strings.Contains(string(login), p.password):
		refuse(http.StatusInternalServerError, "unauthorized: authentication required")
	case isCheck && p.there[checked] == "":
		refuse(http.StatusNotFound, "manifest unknown")
	case isCheck:
		_, _ = fmt.Fprintf(w, `{"Descriptor": {"Digest": %q}}`, p.there[checked])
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
		if name == reference || id == reference || p.there[reference] == id && strings.Contains(reference, "@") {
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

// describeResolve returns the ID and the reference of the resolver's image, or the error.
func describeResolve(t *testing.T, r *ImageResolver) string {
	_, found, err := r.Resolve(t.Context())
	if err != nil {
		return err.Error()
	}
	return strings.TrimSpace(found.ID + " " + found.Reference)
}

func TestNodeRunsPinnedImageOrElseTheCurrentOne(t *testing.T) {
	moved := map[string]string{"team/train:1": "three", "team/train@three": "three", "team/train@two": "two", "team/train@one": "one"}
	pinned := ResolvedImage{ID: "two", Reference: "team/train@two"}
	for _, c := range []struct {
		name   string
		there  map[string]string
		pinned ResolvedImage
		want   string
	}{
		{"the tag has moved", moved, ResolvedImage{}, "three team/train@three"},
		{"the tag has moved since the pin", moved, pinned, "two team/train@two"},
		{"the pinned image was deleted", nil, pinned,
			"image team/train@two was not found in registry docker.io (check the image name and tag)"},
		{"the node has loaded the pinned image", nil, ResolvedImage{ID: "one", Reference: "team/train@x"}, "one team/train@x"},
		{"the node has a build that was not pushed", map[string]string{"team/train:1": "three"}, ResolvedImage{}, "one"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newTestImageResolver(t, &fakeRuntime{here: map[string]string{"team/train:1": "one"}, there: c.there})
			r.Pinned = c.pinned
			if got := describeResolve(t, r); got != c.want {
				t.Errorf("Resolve() = %s, want %s", got, c.want)
			}
		})
	}
}

func TestCachedImageAndLoginOfNodeGiveMembersNoAccess(t *testing.T) {
	p := &fakeRuntime{here: map[string]string{}, there: map[string]string{"team/train:1": "one", "team/train@one": "one"}}
	p.password = "sesame"
	base := newTestImageResolver(t, p)
	logins := registryauth.File{Auths: map[string]registryauth.Entry{"docker.io": {Auth: []byte("a:sesame")}}}
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	if err := os.WriteFile(filepath.Join(os.Getenv("DOCKER_CONFIG"), "config.json"), logins.Encode(), 0o600); err != nil {
		t.Fatal(err)
	}
	operator := RegistryAccess{Queue: "b"}
	owner := RegistryAccess{Queue: "a", IsRestricted: true, Logins: logins}
	revoked := RegistryAccess{Queue: "a", IsRestricted: true}
	other := RegistryAccess{Queue: "b", IsRestricted: true}
	const allowed, denied = "one team/train@one", "registry docker.io requires authentication"
	for i, step := range []struct {
		access      RegistryAccess
		image, want string
		isDown      bool
	}{
		{other, "team/train:1", denied, false},
		{operator, "team/train:1", allowed, false},
		{owner, "team/train:1", "registry docker.io is unreachable", true},
		{owner, "team/train:1", allowed, false},
		{other, "team/train:1", denied, false},
		{other, "team/train@one", denied, false},
		{other, "one", denied, false},
		{other, "team/train:1", "registry docker.io is unreachable", true},
		{owner, "team/train:1", allowed, true},
		{operator, "team/train:1", allowed, true},
		{revoked, "team/train:1", denied, false},
	} {
		r := *base
		r.Access = step.access
		r.Name = step.image
		p.isDown = step.isDown
		if got := describeResolve(t, &r); !strings.HasPrefix(got, step.want) {
			t.Errorf("step %d: Resolve() = %s, want %s", i, got, step.want)
		}
		r.Close()
	}
}

// TestFullDiskEvictsOnlyImagesPulledByLlmos checks that a pull on a full disk removes an unused
// image that llmos pulled, and never an image that a user pulled.
func TestFullDiskEvictsOnlyImagesPulledByLlmos(t *testing.T) {
	p := &fakeRuntime{here: map[string]string{"mine:1": "mine"}, there: map[string]string{"team/train:1": "one", "team/train:2": "two"}, room: 2}
	f := newTestImageResolver(t, p)
	if _, found, err := f.Resolve(t.Context()); err != nil || found.ID != "one" {
		t.Fatalf("Resolve() = %v, %v; want image \"one\"", found, err)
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
