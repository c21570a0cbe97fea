package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
)

// TestQueueWithoutNetworkIsolatesTasks checks that tasks in a queue with `network: none` can reach
// only themselves. The probe connects a UDP socket, which sends no packets.
func TestQueueWithoutNetworkIsolatesTasks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("restricting a task's network requires root")
	}
	c := startCluster(t, 1, 1, "none")
	file := filepath.Join(t.TempDir(), "queues.yaml")
	if err := os.WriteFile(file, []byte("queues:\n  - {name: closed, network: none, children: [{name: inner}, {name: open, network: all}]}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if s := runCLI(t, c, "queue", "apply", file); s.code != 0 || !strings.Contains(s.stderr, "network all of queue closed/open has no effect") {
		t.Fatalf("llmos queue apply returned %v, want exit code 0 and a warning that the child queue's network setting has no effect", s)
	}
	const try = `for host in 127.0.0.1 192.0.2.1; do (exec 3<>/dev/udp/$host/9) 2>&1 | grep -q "not permitted" && echo "$host refused" || echo "$host passed"; done`
	if !cgroup.DetectHierarchies().CanRestrictEgress(cgroup.RootName) {
		mustRun(t, c, "run", "--queue", "closed/inner", "--name", "waits", "--", "true")
		c.WaitForStdout("the agent can enforce the network policy of queue closed (the agent must run as root", "why", "waits")
		return
	}
	const closed = "127.0.0.1 passed\n192.0.2.1 refused\n"
	for queue, want := range map[string]string{"closed/inner": closed, "closed/open": closed, "default": "127.0.0.1 passed\n192.0.2.1 passed\n"} {
		if out := mustRun(t, c, "run", "--queue", queue, "--follow", "--", "bash", "-c", try); !strings.Contains(out, want) {
			t.Errorf("the probe in queue %s printed %q, want %q", queue, out, want)
		}
	}
}
