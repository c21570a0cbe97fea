package starterror

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The error texts in these tests come from Docker 20.10 and 27, Podman 4.3 and their registries.
func TestStartErrorsAreClassifiedByWhoIsAtFault(t *testing.T) {
	refused := Class{Registry, true}
	for text, want := range map[string]Class{
		`Get "http://127.0.0.1:5058/v2/": dial tcp 127.0.0.1:5058: connect: connection refused`:                                            refused,
		`initializing source docker://localhost:9/a:1: pinging container registry localhost:9: Get "http://localhost:9/v2/": EOF`:          refused,
		"received unexpected HTTP status: 503 Service Unavailable":                                                                         refused,
		"Requesting bearer token: invalid status code from registry 502 (Bad Gateway)":                                                     refused,
		`Get "https://r.example/v2/": net/http: request canceled while waiting for connection (Client.Timeout exceeded)`:                   refused,
		`Get "https://r.example/v2/": dial tcp: lookup r.example on 127.0.0.53:53: server misbehaving`:                                     refused,
		`Get "https://r.example/v2/": dial tcp: lookup r.example: i/o timeout`:                                                             refused,
		`Get "https://r.example/v2/": dial tcp: lookup r.exmaple: no such host`:                                                            {},
		"toomanyrequests: You have reached your pull rate limit":                                                                           {Registry, false},
		"manifest for r.example/geoff:1 not found: manifest unknown: manifest unknown":                                                     {},
		"pull access denied for a/b, repository does not exist or may require 'docker login': denied: requested access is denied":          {},
		`Head "https://r.example/v2/a/manifests/1": unauthorized: authentication required`:                                                 {},
		"no matching manifest for linux/amd64 in the manifest list entries":                                                                {},
		"failed to register layer: Error processing tar file(exit status 1): write /bulk: no space left on device":                         {Node, false},
		"mkdir /var/lib/docker/tmp: read-only file system":                                                                                 {Node, false},
		`connection error: desc = "transport: Error while dialing dial unix /run/containerd/containerd.sock: connect: connection refused"`: {Runtime, true},
		"runc: runc create failed: can't get final child's PID from pipe: EOF: OCI runtime error":                                          {},
		"OCI runtime create failed: exec: \"pyhton\": executable file not found in $PATH":                                                  {},
	} {
		if got := Classify(errors.New(text)); got != want {
			t.Errorf("Classify(%q) = %+v, want %+v", text, got, want)
		}
	}
	if got := Classify(fmt.Errorf("make the folder: %w", syscall.ENOSPC)); got != (Class{Node, false}) {
		t.Errorf("Classify(ENOSPC) = %+v, want a permanent node error", got)
	}
	if err := Wrap(Runtime, true, io.EOF); Classify(fmt.Errorf("ask: %w", err)) != (Class{Runtime, true}) || !errors.Is(err, io.EOF) || err.Error() != "EOF" {
		t.Errorf("Wrap(Runtime, true, io.EOF) = %v with the class %+v, want EOF as a transient runtime error", err, Classify(err))
	}
	if Classify(nil) != (Class{}) || Wrap(Node, false, nil) != nil {
		t.Error("Classify(nil) or Wrap(nil) returned a nonzero value, want zero values")
	}
}

// An image name must not be mistaken for an error message. A name contains no space and does not
// end in a colon, so every pattern must contain a space or a colon.
func TestErrorPatternsCannotMatchImageNames(t *testing.T) {
	for _, row := range errorPatterns {
		if !strings.ContainsAny(row.substring, " :") || row.substring != strings.ToLower(row.substring) {
			t.Errorf("errorPatterns has %q, want a lowercase pattern with a space or colon so that no image name matches", row.substring)
		}
	}
}

func TestOnlyTransientErrorsHaveRetryTimeout(t *testing.T) {
	for _, row := range errorPatterns {
		if onWait := row.RetryTimeout() > 0; onWait != row.Transient {
			t.Errorf("RetryTimeout() for pattern %q = %s, want a timeout only for transient errors", row.substring, row.RetryTimeout())
		}
	}
}

func TestRetryRepeatsTransientErrorsUntilTimeout(t *testing.T) {
	away, full := Wrap(Registry, true, io.EOF), Wrap(Node, false, io.EOF)
	for _, c := range []struct {
		name     string
		patience time.Duration
		says     []error
		told     int
	}{
		{"it is there", time.Hour, []error{nil}, 0},
		{"it comes back", time.Hour, []error{away, nil}, 2}, // One notification reports the wait, and one reports its end.
		{"a full disk stays full", time.Hour, []error{full}, 0},
		{"it stays away", 1, []error{away}, 0},
	} {
		asked, told := 0, 0
		err := Retry(context.Background(), c.patience, func(Class, time.Duration) { told++ }, func() error {
			asked++
			return c.says[min(asked, len(c.says))-1]
		})
		if last := c.says[len(c.says)-1]; err != last || asked != len(c.says) || told != c.told {
			t.Errorf("%s: Retry() returned %v after %d calls and %d notifications, want %v, %d and %d",
				c.name, err, asked, told, last, len(c.says), c.told)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	if err := Retry(ctx, 0, func(Class, time.Duration) { cancel() }, func() error { return away }); err != away {
		t.Errorf("a canceled Retry() returned %v, want the last error %v", err, away)
	}
}
