package upgrade

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
)

const poolCommand = "host"

// writePoolCommands returns a directory for the server's flag --pool-commands.
func writePoolCommands(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, poolCommand), []byte("#!/bin/sh\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// addVersion8Objects adds the objects that came with state version 8.
func addVersion8Objects(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	// The sweep stays pending, because finished jobs expire.
	c.MustRun("run", writeJobFile(t, `echo "@llmos step=1 loss=$LLMOS_PARAM_LR"`,
		"name: tune\nresources: {cpu: 10m}\nafter: [{job: saves, on: any}]\nsweep: {grid: {lr: [0.25, 0.5]}, metric: loss, goal: min}"))
	// The pool may have no hosts, so its commands never run.
	c.MustRun("pool", "set", "spot", "--max", "0", "--cpu", "2", "--memory", "4GiB", "--create", poolCommand, "--delete", poolCommand)
	// The destination subscribes to no events, so the server sends nothing.
	receiver := httptest.NewServer(http.NotFoundHandler())
	defer receiver.Close()
	c.MustRun("notify", "allow", receiver.URL)
	add := c.Command(c.Ctx, "notify", "add", "hook")
	add.Stdin = strings.NewReader(receiver.URL)
	if out, err := add.CombinedOutput(); err != nil {
		t.Fatalf("llmos notify add failed: %v: %s", err, out)
	}
	c.MustRun("keys", "rotate", "content")
}

// checkVersion8ObjectsAreIntact checks the objects of addVersion8Objects. The job saves must have
// ended.
func checkVersion8ObjectsAreIntact(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	c.MustRun("wait", "tune")
	for _, row := range []struct{ command, pattern string }{
		{"runs tune", `(?s)0\.25.*0\.5`},
		{"pool ls", `spot`},
		{"notify ls", `hook`},
	} {
		if out := c.MustRun(strings.Fields(row.command)...); !regexp.MustCompile(row.pattern).MatchString(out) {
			t.Errorf("llmos %s does not match %s:\n%s", row.command, row.pattern, out)
		}
	}
}
