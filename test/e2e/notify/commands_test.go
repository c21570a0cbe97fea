package notify

import (
	"bytes"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

func writeFile(c *fixture.Cluster, name, text string) string {
	path := filepath.Join(c.T.TempDir(), name)
	c.Must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// waitForRow waits until `llmos notify ls --all` has a line that matches pattern.
func waitForRow(c *fixture.Cluster, pattern string) {
	c.T.Helper()
	wait.For(c.T, "a destination that matches "+pattern, func() bool {
		return regexp.MustCompile(pattern).MatchString(c.MustRun("notify", "ls", "--all"))
	})
}

func TestSubscriptionsReceiveEventsOfJobsAndNodes(t *testing.T) {
	c := startCluster(t, rig.Config{Servers: 1, Agents: 1, Devices: "none", Timing: "fast"})
	rc := startReceiver(t, nil)
	checkRejected(c, "the address is not on the cluster's allowlist", "notify", "add", "job", rc.url("job"))
	checkRejected(c, "invalid allowlist entry", "notify", "allow", rc.url("job"))
	c.MustRun("notify", "allow", rc.URL)
	runWithInput(c, rc.url("job")+"\n", "notify", "add", "job")
	c.MustRun("notify", "add", "slack", "--format", "slack", "--queue", "default", "--events", "failed", "--url-file", writeFile(c, "url", rc.url("slack")+"\n"))
	addWebhook(c, rc, "nodes", "--events", "unhealthy")
	c.MustRun("notify", "test", "job")
	rc.waitFor("job", `"type":"test"`)

	checkRejected(c, `there is no notification destination "other"`, "run", "--notify", "other", "--", "true")
	checkRejected(c, "unknown event", "run", "--notify", "job:done", "--", "true")
	c.MustRun("run", "--notify", "", writeFile(c, "other.yaml", "command: ['true']\nworkdir: /\nnotify: other\n"))
	c.MustRun("run", "--wait", "--name", "quiet", "--notify", "job:failed", "--", "true")
	c.MustRun("run", writeFile(c, "job.yaml", "name: broken\ncommand: ['false']\nworkdir: /\nnotify: {destination: job, events: [failed]}\n"))
	if got := rc.waitFor("job", "broken-1"); got.Type != "job.failed" || got.Data.Job.EndReason != "program_failed" {
		t.Errorf("the failed job sent %s, want job.failed with the end reason program_failed", got.body)
	}
	rc.waitFor("slack", `"text":"Job broken-1 failed`)

	c.MustRun("run", "--name", "sweep", "--array", "3", "--notify", "job", "--", "sh", "-c", `test "$LLMOS_ARRAY_INDEX" != 1`)
	want := map[string]int{"total": 3, "succeeded": 2, "failed": 1, "skipped": 0}
	if got := rc.waitFor("job", "sweep-1"); !maps.Equal(got.Data.Job.Array, want) {
		t.Errorf("the array sent %s, want the summary %v", got.body, want)
	}
	waitForRow(c, ` job +webhook .* 2 +0 +0 +-`)

	c.MustRun("run", "--name", "tune", "--param", "x=3,nan,2", "--notify", "job", "--", "sh", "-c", `echo "@llmos step=1 loss=$LLMOS_PARAM_X"`)
	got := rc.waitFor("job", "tune-1")
	if runs := got.Data.Job.Runs; runs.Diverged != 1 || runs.Best.ID != "tune-1_2" || runs.Best.Value != 2 || runs.Best.Parameters["x"] != "2" {
		t.Errorf("the sweep sent %s, want one diverged run and the best run tune-1_2 with x=2", got.body)
	}
	c.MustRun("run", "--name", "unstable", "--notify", "job:diverged", "--", "echo", "@llmos step=4 loss=nan")
	if got := rc.waitFor("job", "unstable-1"); got.Type != "job.diverged" || got.Data.Message != "loss has been NaN since step 4" {
		t.Errorf("the diverged job sent %s, want job.diverged since step 4", got.body)
	}

	c.Agents[0].Kill()
	rc.waitFor("nodes", "the node is unreachable")

	c.MustRun("notify", "allow", "--remove", rc.URL)
	c.MustRun("run", "--name", "late", "--notify", "job", "--", "true")
	c.MustRun("stop", "late")
	waitForRow(c, ` job +webhook .* 4 +1 +0 .*no longer on the cluster's allowlist`)
	c.MustRun("notify", "rm", "job")
	checkRejected(c, `there is no notification destination "job"`, "notify", "test", "job")
}

func TestSubscriberWithoutAccessReceivesNothing(t *testing.T) {
	c := startCluster(t, rig.Config{Servers: 1})
	var up atomic.Bool
	rc := startReceiver(t, func(int, *http.Request) int {
		if up.Load() {
			return http.StatusOK
		}
		return http.StatusServiceUnavailable
	})
	c.MustRun("notify", "allow", rc.URL)
	c.MustRun("queue", "apply", writeFile(c, "queues.yaml", "queues: [{name: red}, {name: blue}]\n"))
	dirs := map[string]string{}
	for _, user := range []string{"ann", "bob"} {
		dirs[user] = "--client-dir=" + t.TempDir()
		token := c.MustRun("token", "create", "--for", user, "--role", "viewer", "--queue", "red")
		c.MustRun("login", dirs[user], "--server", c.ServerAddrs(), strings.TrimSpace(token))
		c.MustRun("notify", "add", dirs[user], "hook", rc.url(user), "--queue", "red", "--events", "finished")
	}
	checkRejected(c, "view jobs", "notify", "add", dirs["ann"], "spy", rc.url("spy"), "--queue", "blue", "--events", "finished")
	checkRejected(c, "manage nodes", "notify", "add", dirs["ann"], "spy", rc.url("spy"), "--events", "unhealthy")
	checkRejected(c, "administer the cluster", "notify", "ls", dirs["ann"], "--all")
	checkRejected(c, "administer the cluster", "notify", "rm", dirs["ann"], "--user", "bob", "hook")
	checkRejected(c, "administer the cluster", "notify", "allow", dirs["ann"], "@example.com")

	c.MustRun("run", "--name", "private", "--queue", "blue", "--", "true")
	c.MustRun("run", "--name", "shared", "--queue", "red", "--after", "private", "--", "true")
	c.MustRun("stop", "private")
	waitForRow(c, `bob +hook .* 0 +1 +0 .*HTTP 503`)
	c.MustRun("user", "revoke", "bob")
	waitForRow(c, `bob +hook .* 0 +0 +0 `)
	up.Store(true)
	if got := rc.waitFor("ann", "shared-1"); strings.Contains(string(got.body), "private") || !strings.Contains(got.Data.Message, "(hidden job)") {
		t.Errorf("ann received %s, want the ID of blue's job hidden", got.body)
	}
	c.MustRun("notify", "rm", "--user", "bob", "hook")
}

func TestAddressesStaySecretAndSurviveRotationAndRestore(t *testing.T) {
	const password = "confidential-password"
	c := startCluster(t, rig.Config{Servers: 1})
	rc := startReceiver(t, nil)
	key := addWebhook(c, rc, "hook")
	closed := "http://" + fixture.FreeAddr(t)
	c.MustRun("notify", "allow", closed)
	c.MustRun("notify", "add", "closed", closed+secretPath, "--events", "finished")
	checkRejected(c, "cannot reach the receiver: connection refused", "notify", "test", "closed")
	c.MustRun("run", "--name", "first", "--", "true")
	c.MustRun("stop", "first")
	waitForRow(c, "connection refused")
	runWithInput(c, password, "notify", "smtp", "127.0.0.1:25", "--from", "llmos@example.com", "--username", "relay", "--password-file", "-")
	if got, want := c.MustRun("notify", "smtp"), "server: 127.0.0.1:25\nfrom: llmos@example.com\nusername: relay\n"; got != want {
		t.Errorf("llmos notify smtp printed %q, want %q", got, want)
	}

	checkNoSecret := func(where string, data []byte) {
		for _, secret := range []string{secretPath, password, strings.TrimPrefix(key, "whsec_")} {
			if bytes.Contains(data, []byte(secret)) {
				t.Errorf("%s contains %s, want no secret", where, secret)
			}
		}
	}
	c.WaitForStdout("AddDestination", "audit", "--json")
	for _, command := range []string{"notify ls", "notify ls -o json", "audit --json", "status --events"} {
		checkNoSecret("the output of llmos "+command, []byte(c.MustRun(strings.Fields(command)...)))
	}
	c.Must(filepath.WalkDir(c.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			data, _ := os.ReadFile(path) // a temporary file may be gone
			checkNoSecret(path, data)
		}
		return nil
	}))
	if got := c.MustRun("notify", "smtp", "--remove"); got != "" {
		t.Errorf("llmos notify smtp --remove printed %q, want no server", got)
	}

	c.MustRun("keys", "rotate", "gossip")
	backup := filepath.Join(t.TempDir(), "cluster.backup")
	c.MustRun("backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(c.MustRun("backup", "key")))
	c.Servers[0].Kill()
	_, _, err := c.Restore(c.Ctx, backup)
	c.Must(err)
	waitForRow(c, `closed +webhook .* 0 +1 +0 `)
	c.MustRun("notify", "test", "hook")
	if got := rc.waitFor("hook", "test"); !got.isSignedWith(key) {
		t.Errorf("the restored cluster sent the headers %v, want a signature with the original key", got.header)
	}
}
