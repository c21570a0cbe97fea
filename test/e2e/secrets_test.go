package e2e

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const secretValue = "hf_QmVzdFNlY3JldE9mQWxs"

// TestSecretsAreVisibleOnlyToTasks checks that a task receives its secret as a file and as an
// environment variable, even after agent and leader failures. The secret must not appear in any
// data directory, command output or backup. A cluster restored from the backup must still deliver
// it.
func TestSecretsAreVisibleOnlyToTasks(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 3, 1, "none")
	storeTokenSecret(t, c)
	checkRejected(t, c, "queue default and its parent queues have no secret other", "run", "--secret", "OTHER=other", "--", "true")

	dir := t.TempDir()
	runs, end, backup := filepath.Join(dir, "runs"), filepath.Join(dir, "end"), filepath.Join(dir, "cluster.backup")
	script := `set -e; printf %s "$TOKEN" | sha256sum; touch ` + runs + `; until [ -e ` + end + ` ]; do sleep 0.05; done; sha256sum < "$LLMOS_SECRETS/TOKEN"; cat "$LLMOS_SECRETS/TOKEN"`
	mustRun(t, c, "run", "--name", "confided", "--secret", "TOKEN=hf-token:env", "--", "sh", "-c", script)
	wait.For(t, "the task to run", func() bool { _, err := os.Stat(runs); return err == nil })
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	c.Agents[0].Kill()
	leader.Kill()
	if err := c.Agents[0].Start(); err != nil {
		t.Fatal(err)
	}
	if err := leader.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(mustRun(t, c, "backup", "key")))
	checkSecretNotOnDisk(t, c, backup)
	if err := os.WriteFile(end, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "wait", "confided")
	sum := fmt.Sprintf("%x  -\n", sha256.Sum256([]byte(secretValue)))
	if logs := mustRun(t, c, "logs", "confided"); logs != sum+sum+"[secret TOKEN]" && logs != sum+sum+"[secret TOKEN]\n" {
		t.Errorf("the task printed %q, want the secret's checksum %q twice and then the masked secret", logs, sum)
	}
	if left, _ := filepath.Glob("/*/llmos-secrets-*/*,confided-1.e1.r0,*"); len(left) > 0 {
		t.Errorf("the secret files %v exist after the task ended, want none", left)
	}
	checkSecretNotOnDisk(t, c, backup)
	for _, args := range [][]string{{"ps", "--all"}, {"ps", "--all", "--output", "json"}, {"why", "-v", "confided"}, {"status", "--events"}, {"secret", "ls"}, {"secret", "ls", "--output", "json"}, {"audit"}, {"audit", "--json"}} {
		out := mustRun(t, c, args...)
		if strings.Contains(out, secretValue) {
			t.Errorf("llmos %v printed the secret's value, want no value", args)
		}
		if args[0] != "status" && args[0] != "why" && !strings.Contains(out, "hf-token") && !strings.Contains(out, "confided") {
			t.Errorf("llmos %v printed %q, want the name of the job or of its secret", args, out)
		}
	}

	for _, s := range c.Servers {
		s.Kill()
	}
	if _, _, err := c.Restore(c.Ctx, backup); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "resume")
	mustRun(t, c, "run", "--wait", "--name", "again", "--secret", "TOKEN=hf-token", "--", "sh", "-c", `[ "$(sha256sum < "$LLMOS_SECRETS/TOKEN")" = "`+strings.TrimSpace(sum)+`" ]`)
}

// TestSecretsReachContainers checks that a task in a container receives secrets at the same path as
// a task on the host.
func TestSecretsReachContainers(t *testing.T) {
	skipIfShort(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
			if why := rig.EngineSkipReason(kind); why != "" {
				t.Skip(why)
			}
			e, err := rig.StartEngine(context.Background(), kind)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := e.Remove(); err != nil {
					t.Error(err)
				}
			})
			t.Setenv("LLMOS_ENGINE", e.Socket)
			c := startCluster(t, 1, 1, "none")
			storeTokenSecret(t, c)
			mustRun(t, c, "run", "--wait", "--name", "boxed", "--image", rig.EngineImage, "--secret", "TOKEN=hf-token:env:hide", "--", "sh", "-c", `cat "$LLMOS_SECRETS/TOKEN"; echo " and $TOKEN"`)
			if logs := mustRun(t, c, "logs", "boxed"); !strings.HasSuffix(logs, "[secret TOKEN] and [secret TOKEN]\n") {
				t.Errorf("the task printed %q, want the masked secret twice", logs)
			}
		})
	}
}

// storeTokenSecret stores secretValue in the cluster as the secret hf-token.
func storeTokenSecret(t *testing.T, c *testCluster) {
	t.Helper()
	if s := runProgram(t, []string{"LLMOS_CLIENT_DIR=" + c.ClientDir()}, "sh", "-c", "echo "+secretValue+" | "+c.LLMOS()+" secret set hf-token"); s.code != 0 {
		t.Fatalf("llmos secret set returned %v, want exit code 0", s)
	}
}

// checkSecretNotOnDisk fails the test if the secret appears in the given files or in any file that
// the servers and agents have written.
func checkSecretNotOnDisk(t *testing.T, c *testCluster, files ...string) {
	t.Helper()
	for _, p := range append(append([]*rig.Process{}, c.Servers...), c.Agents...) {
		files = append(files, p.DataDir, p.LogFile)
	}
	seen := 0
	for _, root := range files {
		_ = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error { // ignore files that are deleted during the walk
			if err != nil || !d.Type().IsRegular() {
				return nil
			}
			text, err := os.ReadFile(path)
			if seen++; err == nil && bytes.Contains(text, []byte(secretValue)) {
				t.Errorf("%s contains the secret's value, want no unencrypted copy", path)
			}
			return nil
		})
	}
	if seen < 20 {
		t.Errorf("the search covered %d files, want at least 20", seen)
	}
}
