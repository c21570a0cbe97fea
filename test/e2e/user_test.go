package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestQueueRestrictsUnixUsersOfItsTasks checks that a queue's tasks run only as the users in its
// run_as list. A job that names no user must not run as root.
func TestQueueRestrictsUnixUsersOfItsTasks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("running tasks as other users requires root")
	}
	c := startCluster(t, 1, 1, "none")
	file := filepath.Join(t.TempDir(), "queues.yaml")
	if err := os.WriteFile(file, []byte("queues:\n  - {name: vision, run_as: [nobody]}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "queue", "apply", file)
	if s := runCLI(t, c, "run", "--queue", "vision", "--user", "root", "--", "id", "-u"); s.code != 4 ||
		!strings.Contains(s.stderr, `--user: the job is not allowed to run as "root": the run_as list of queue vision does not include that account`) || !strings.Contains(s.stderr, "omit the user field, or use nobody") {
		t.Errorf("llmos run --user root returned %v, want exit code 4 and an error about the queue's run_as list", s)
	}
	if out := mustRun(t, c, "run", "--queue", "vision", "--user", "nobody", "--workdir", "/", "--follow", "--", "id", "-un"); !strings.Contains(out, "nobody") {
		t.Errorf("id -un in a job with --user nobody printed %q, want nobody", out)
	}
	mustRun(t, c, "run", "--queue", "vision", "--name", "waits", "--", "id", "-u") // the agent runs as root and has no default task user
	c.WaitForStdout("the default task user is not root (running as root is not allowed: the run_as list of queue vision does not include that account", "why", "waits")
}
