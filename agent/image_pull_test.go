package agent

import (
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// containerTask returns an assignment for a container task. A fake container runtime responds to
// successive image pulls with the given responses.
func containerTask(t *testing.T, r *testAgent, responses ...string) *pb.Assignment {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	var startedAt atomic.Int32
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, q *http.Request) {
		switch {
		case q.URL.Path == "/version":
			_, _ = io.WriteString(w, `{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}`)
		case strings.HasSuffix(q.URL.Path, "/images/create"):
			w.WriteHeader(http.StatusInternalServerError)
			_, _ = io.WriteString(w, responses[min(int(startedAt.Add(1)), len(responses))-1])
		case strings.HasSuffix(q.URL.Path, "/containers/json"):
			_, _ = io.WriteString(w, `[]`)
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	})
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	r.supervisor.runner.site.RuntimeSocket = l.Addr().String()
	a := shellTask(firstTaskID, "true")
	a.Role.Image = "r.example/a:1"
	return a
}

// TestOnlyJobCausedPullFailureUsesRetry checks that a failed image pull uses up one of the job's
// retries only if the job, and not the node, caused the failure.
func TestOnlyJobCausedPullFailureUsesRetry(t *testing.T) {
	for _, c := range []struct {
		name, says, want string
		blameless        bool
	}{
		{"a full disk", "write /var/lib/docker/tmp/GetImageBlob1: no space left on device",
			"node n1 does not have enough disk space for image r.example/a:1 (free space on the node; llmos removes only unused images that it pulled itself)", true},
		{"no such image", "manifest for r.example/a:1 not found: manifest unknown", "image r.example/a:1 was not found in registry r.example (check the image name and tag)", false},
		{"an unknown error", "the moon is in the way", "image r.example/a:1 is not on node n1 and could not be pulled: the moon is in the way", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newTestAgent(t, t.TempDir())
			r.assignTasks(containerTask(t, r, c.says))
			if report := r.waitForState(firstTaskID, stateFailed); report.Blameless != c.blameless || report.Reason != c.want {
				t.Errorf("task report after the failed pull = %v, want blameless %t and the reason %q", report, c.blameless, c.want)
			}
		})
	}
}

// TestRegistryOutageWarningClears checks that a task reports a warning while its image registry is
// unavailable, and clears the warning when the registry responds again.
func TestRegistryOutageWarningClears(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	r.assignTasks(containerTask(t, r, "received unexpected HTTP status: 503 Service Unavailable", "manifest unknown"))
	var warnings []string
	wait.For(t, "a warning to be set and cleared", func() bool {
		for _, p := range r.outbox.TakeProgress() {
			if n := len(warnings); n == 0 || warnings[n-1] != p.Warning {
				warnings = append(warnings, p.Warning)
			}
		}
		return len(warnings) == 2
	})
	if warnings[0] != "waiting for registry r.example, which is not responding" || warnings[1] != "" {
		t.Errorf("task warnings = %q, want a warning about the registry and then an empty one", warnings)
	}
	r.waitForState(firstTaskID, stateFailed)
}
