package pools

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"llmos/server/notifier"
	"llmos/test/harness/wait"
)

// subscribe subscribes to the failures of pools, and returns a function that lists the messages so far.
func (c *poolCluster) subscribe() func() []string {
	var mu sync.Mutex
	var messages []string
	seen := map[string]bool{}
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m notifier.Message
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil || m.Type != "pool.failed" || m.Data.Pool != "gpu" {
			c.t.Errorf("received %+v (error: %v), want a failure of the pool gpu", m, err)
		}
		mu.Lock()
		defer mu.Unlock()
		if !seen[m.ID] {
			seen[m.ID] = true
			messages = append(messages, m.Data.Message)
		}
	}))
	c.t.Cleanup(receiver.Close)
	c.MustRun("notify", "allow", receiver.URL)
	c.MustRun("notify", "add", "pools", receiver.URL, "--events", "pool-failed")
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return messages
	}
}

func TestHostsThatDoNotStartTheirJobAreReportedOnce(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	messages := c.subscribe()
	c.write("prolog", "#!/bin/sh\necho no scratch disk; exit 1\n")
	c.setPool("--max", "8", "--idle-timeout", "1h", "--create", "local create "+c.hosts+" --devices 1xH100-80GB --prolog "+filepath.Join(c.commands, "prolog"))
	c.MustRun("run", "--name", "train", "--gpus", "1", "--", "true")
	wait.For(t, "the deletion of two hosts", func() bool { return len(c.calls("delete")) == 2 })
	c.WaitForOutput("no scratch disk", "pool", "ls")
	c.write("prolog", "#!/bin/sh\n")
	c.WaitForOutput("the job is held", "why", "train") // its prolog has failed on two nodes
	c.MustRun("update", "train", "--release")
	c.MustRun("wait", "train")
	if got := messages(); len(got) != 1 || !strings.Contains(got[0], "no scratch disk") || len(c.calls("create")) != 3 {
		t.Errorf("created %q and sent %q, want 3 hosts and one notification about the prolog", c.calls("create"), got)
	}
}

func TestRemovalDeletesHostsWithTheirOwnCommand(t *testing.T) {
	t.Parallel()
	t.Run("both commands", func(t *testing.T) { testRemovalAfterChange(t, "--create", "new-zone", "--delete", "new-zone") })
	t.Run("delete command", func(t *testing.T) { testRemovalAfterChange(t, "--delete", "new-zone") })
}

func testRemovalAfterChange(t *testing.T, change ...string) {
	t.Parallel()
	c := start(t, 1)
	messages := c.subscribe()
	c.write("old-zone", "#!/bin/sh\necho login expired; exit 1\n")
	c.write("new-zone", "#!/bin/sh\n")
	c.setPool("--min", "2", "--max", "2", "--delete", "old-zone")
	c.waitForHosts(2, "idle")
	c.MustRun(append([]string{"pool", "set", "gpu"}, change...)...)
	c.MustRun("pool", "rm", "gpu")
	c.waitForHosts(2, "deleting")
	wait.For(t, "a notification", func() bool { return len(messages()) > 0 })
	if got := messages(); len(got) != 1 || !strings.Contains(got[0], "login expired") {
		t.Errorf("the pool sent %q, want one notification about the delete command", got)
	}

	c.write("old-zone", "#!/bin/sh\nexec ./local delete "+c.hosts+"\n")
	if out := c.MustRun("pool", "set", "gpu"); !strings.Contains(out, "still being removed") {
		t.Errorf("the retry printed %q, want a notice that the removal continues", out)
	}
	c.WaitForOutput("no pools found", "pool", "ls")
	if hosts := c.existingHosts(); len(hosts) > 0 {
		t.Errorf("the hosts %q remain", hosts)
	}
}
