package docker

import (
	"net/http"
	"strings"
	"testing"
)

// TestPullReportsProgress replays the progress messages of Docker 20.10.
func TestPullReportsProgress(t *testing.T) {
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{"/images/create": func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Registry-Auth") != "login" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		_, _ = w.Write([]byte(`{"status":"Pulling from lab/py","id":"1"}
{"status":"Pulling fs layer","progressDetail":{},"id":"a"}
{"status":"Downloading","progressDetail":{"current":1048576,"total":4194304},"progress":"[=>  ]","id":"a"}
{"status":"Downloading","progressDetail":{"current":1048576,"total":1048577},"id":"b"}
{"status":"Download complete","progressDetail":{},"id":"b"}
{"status":"Download complete","progressDetail":{},"id":"a"}
{"status":"Extracting","progressDetail":{"current":32768,"total":4194304},"id":"a"}
{"status":"Pull complete","progressDetail":{},"id":"a"}
{"status":"Status: Downloaded newer image for lab/py:1"}
`))
	}})
	var told []string
	if err := c.Pull(t.Context(), "lab/py:1", "login", func(p PullProgress) { told = append(told, p.String()) }); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(told, ", "); got != "1 of 4 MiB, 2 of 6 MiB, 2 of 6 MiB, 5 of 6 MiB, 5 of 6 MiB" {
		t.Errorf("Pull() reported the progress %q, want 1 of 4 MiB, then 2 and 5 of 6 MiB twice each", got)
	}
	if err := c.Pull(t.Context(), "lab/py:1", "", nil); err == nil {
		t.Error("Pull() succeeded without credentials, want an error")
	}
}

func TestLocalDigestIsComparedWithRegistry(t *testing.T) {
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{
		"/distribution/lab/py/json": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"Descriptor":{"mediaType":"x","digest":"sha256:2","size":1},"Platforms":[]}`))
		},
		"/images/lab/py/json": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"RepoDigests":["lab/py@sha256:1"]}`))
		},
		"/distribution/lab/own:latest/json": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"Descriptor":{"digest":"sha256:3"}}`))
		},
		"/images/lab/own:latest/json": func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"RepoDigests":["lab/own@sha256:3"]}`))
		},
	})
	for reference, want := range map[string]bool{"lab/py": false, "lab/own:latest": true} {
		if newest, err := c.IsImageUpToDate(t.Context(), reference, ""); newest != want || err != nil {
			t.Errorf("IsImageUpToDate(%s) = %v, %v; want %v", reference, newest, err, want)
		}
	}
	if _, err := c.IsImageUpToDate(t.Context(), "elsewhere", ""); err == nil {
		t.Error("IsImageUpToDate() succeeded for an image that the registry lacks, want an error")
	}
	for reference, want := range map[string]bool{"py": true, "host:5000/py": true, "py:latest": true, "py:3.12": false, "py@sha256:1": false, "py:latest@sha256:1": false} {
		if IsMutableTag(reference) != want {
			t.Errorf("IsMutableTag(%s) = %v, want %v", reference, !want, want)
		}
	}
}
