package notify

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"llmos/test/harness/rig"
)

func TestFailedDependencyAndCrashLoopAreFailures(t *testing.T) {
	c := startCluster(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", Timing: "fast"})
	rc := startReceiver(t, nil)
	addWebhook(c, rc, "failures", "--events", "failed")
	addWebhook(c, rc, "loops")

	gate := filepath.Join(t.TempDir(), "gate")
	c.MustRun("run", "--name", "prepare", "--", "sh", "-c", `until test -e "$0"; do sleep 0.1; done; exit 1`, gate)
	c.MustRun("run", "--name", "train", "--after", "prepare", "--", "true")
	c.Must(os.WriteFile(gate, nil, 0o600))
	if got := rc.waitFor("failures", `"id":"train-1"`); got.Type != "job.failed" || got.Data.Job.EndReason != "dependency_unmet" {
		t.Errorf("the dependent job sent %s, want job.failed with the end reason dependency_unmet", got.body)
	}

	const service = "name: chat\nkind: service\ncommand: ['false']\nworkdir: /\nports: [http]\nnotify: {destination: loops, events: [crashing]}\n"
	checkRejected(c, "rank 0 exited with code 1", "serve", writeFile(c, "chat.yaml", service))
	for _, name := range []string{"failures", "loops"} {
		if got := rc.waitFor(name, "Job chat-1 keeps crashing"); got.Type != "job.crashing" {
			t.Errorf("the service sent %s to %s, want job.crashing", got.body, name)
		}
	}
}

func TestRetryAfterPausesOnlyOneDestination(t *testing.T) {
	c := startCluster(t, rig.Config{Servers: 1})
	var requests atomic.Int32
	limited := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Retry-After", "3600")
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	defer limited.Close()
	c.MustRun("notify", "allow", limited.URL)
	c.MustRun("notify", "add", "limited", limited.URL, "--events", "finished")
	rc := startReceiver(t, nil)
	addWebhook(c, rc, "other", "--events", "finished")

	checkRejected(c, "the receiver returned HTTP 429 with Retry-After, so deliveries pause for 1h0m0s", "notify", "test", "limited")
	checkRejected(c, "the receiver of destination limited has requested a pause with Retry-After", "notify", "test", "limited")
	for _, name := range []string{"first", "second"} {
		c.MustRun("run", "--name", name, "--", "true")
		c.MustRun("stop", name)
		rc.waitFor("other", name+"-1")
	}
	waitForRow(c, ` limited +webhook .* 0 +2 +0 `)
	if got := requests.Load(); got != 1 {
		t.Errorf("the receiver got %d requests, want 1", got)
	}
}
