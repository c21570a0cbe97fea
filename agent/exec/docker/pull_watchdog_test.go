package docker

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"llmos/agent/exec/starterror"
)

// slowPullTransport is a runtime that sends one message of a pull each minute of simulated time,
// and then hangs. Without messages, the runtime does not even send the response header.
type slowPullTransport []string

func (messages slowPullTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	if len(messages) == 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	body, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	go func() {
		for _, m := range messages {
			fmt.Fprintln(w, m)
			select {
			case <-time.After(time.Minute):
			case <-ctx.Done():
				return
			}
		}
	}()
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

func TestPullWithoutProgressIsBounded(t *testing.T) {
	status := func(s string) string { return fmt.Sprintf(`{"id":"a","status":%q}`, s) }
	download := func(counts ...int) (messages slowPullTransport) {
		for _, n := range counts {
			messages = append(messages, fmt.Sprintf(`{"id":"a","status":"Downloading","progressDetail":{"current":%d,"total":9}}`, n))
		}
		return messages
	}
	for _, c := range []struct {
		name, kind string
		runtime    slowPullTransport
		progress   time.Duration // simulated time of the last progress
		timeout    time.Duration
	}{
		{"no response", "docker", nil, 0, PullStallTimeout},
		{"no manifest", "docker", slowPullTransport{status("Pulling from lab/py")}, 0, PullStallTimeout},
		{"no first byte", "docker", slowPullTransport{status("Pulling fs layer")}, 0, PullStallTimeout},
		{"slow download", "docker", download(1, 2, 3, 4, 5, 6), 5 * time.Minute, PullStallTimeout},
		{"repeated byte count", "docker", download(1, 1, 1, 1, 1, 1), 0, PullStallTimeout},
		{"queued behind other pulls", "docker", slowPullTransport{status("Pulling fs layer"), status("Waiting")}, time.Minute, PullSilenceTimeout},
		{"silent extraction", "podman", append(download(9), status("Download complete")), time.Minute, PullSilenceTimeout},
		{"Podman without progress reports", "podman", nil, 0, PullSilenceTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := &Client{http: &http.Client{Transport: c.runtime}, version: RuntimeVersion{Kind: c.kind}}
				start := time.Now()
				err := client.Pull(t.Context(), "lab/py:1", "", func(PullProgress) {})
				if want := "the image pull has made no progress for " + c.timeout.String(); fmt.Sprint(err) != want {
					t.Errorf("Pull() returned %v, want %q", err, want)
				}
				if got := starterror.Classify(err); got != (starterror.Class{Source: starterror.Registry, Transient: true}) {
					t.Errorf("the stalled pull's error has the class %+v, want a transient registry error", got)
				}
				if got, want := time.Since(start), c.progress+c.timeout; got != want {
					t.Errorf("the pull ended after %s of simulated time, want %s", got, want)
				}
			})
		})
	}
}
