package e2e

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// dryRunSuffix ends the output of a dry run if all servers and agents are reachable.
const dryRunSuffix = "no server or agent would delay the rotation\ndry run: no changes were applied"

// waitForKeyRotation waits until no key rotation is in progress.
func waitForKeyRotation(t *testing.T, c *testCluster) {
	t.Helper()
	// Members restart during a rotation, so the rotation can take longer than wait.Timeout.
	c.Must(wait.Poll(c.Ctx, func() error {
		if s := runCLI(t, c, "keys"); s.code != 0 || strings.Contains(s.stdout, "rotating the ") {
			return fmt.Errorf("llmos keys returned %v, want no rotation in progress", s)
		}
		return nil
	}))
}

// gossipKey returns the gossip key stored in the data directory of a server or agent.
func gossipKey(t *testing.T, p *rig.Process) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(p.DataDir, "gossip.key"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// TestGossipKeyRotationSurvivesOutages rotates the gossip key while a server is killed and an agent
// is down.
func TestGossipKeyRotationSurvivesOutages(t *testing.T) {
	c := startCluster(t, 3, 2, "1xH100-80GB")
	old := gossipKey(t, c.Servers[0])
	if plan := mustRun(t, c, "keys", "rotate", "gossip", "--dry-run"); !strings.Contains(plan, dryRunSuffix) || strings.Contains(mustRun(t, c, "keys"), "rotating the ") {
		t.Errorf("llmos keys rotate --dry-run printed %q, want %q and no rotation", plan, dryRunSuffix)
	}
	checkRejected(t, c, `unknown cluster key "raft"`, "keys", "rotate", "raft")

	killed, offline := c.Servers[2], c.Agents[1]
	offline.Kill()
	killed.Kill()
	wait.For(t, "a rotation to begin", func() bool { return runCLI(t, c, "keys", "rotate", "gossip").code == 0 })
	c.WaitForStdout("at "+killed.Addr+": the server is unreachable", "keys")
	checkRejected(t, c, "the gossip key is already being rotated", "keys", "rotate", "gossip")
	if err := killed.Start(); err != nil {
		t.Fatal(err)
	}
	waitForKeyRotation(t, c)
	now := gossipKey(t, c.Servers[0])
	if now == old {
		t.Error("the gossip key is unchanged after the rotation, want a new key")
	}
	for _, p := range append(c.Servers, c.Agents[0]) {
		if got := gossipKey(t, p); got != now {
			t.Errorf("%s has the gossip key %.8s, want the first server's key %.8s", p.Name, got, now)
		}
	}
	if err := offline.Start(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the restarted agent to receive the gossip key", func() bool { return gossipKey(t, offline) == now })
	checkJobRuns(t, c, "after-rotation")
	for _, key := range []string{old, now} {
		checkKeyEncrypted(t, filepath.Join(c.Servers[0].DataDir, "raft"), key)
	}
}

// TestContentKeyRotation rotates the content key and then reads an artifact on both nodes. A CA
// rotation must not block the next rotation.
func TestContentKeyRotation(t *testing.T) {
	c := startCluster(t, 1, 2, "none")
	fingerprint := func() string {
		_, row, _ := strings.Cut(mustRun(t, c, "keys"), "\ncontent ")
		return strings.Fields(row)[1]
	}
	rotate := func(want string, flags ...string) {
		t.Helper()
		if got := mustRun(t, c, append([]string{"keys", "rotate", "content"}, flags...)...); got != want {
			t.Errorf("llmos keys rotate content %v printed %q, want %q", flags, got, want)
		}
	}
	first := fingerprint()
	rotate("the content key would be rotated to epoch 1\ndry run: no changes were applied\n", "--dry-run")
	checkRejected(t, c, "--now and --keep do not apply to the content key, because its rotation completes immediately", "keys", "rotate", "content", "--now")
	if got := fingerprint(); got != first {
		t.Errorf("llmos keys shows the fingerprint %s before a rotation, want %s", got, first)
	}
	rotate("rotated the content key to epoch 1; new transfers use new keys\n")
	if got := fingerprint(); got == first {
		t.Errorf("llmos keys shows the fingerprint %s after a rotation, want another fingerprint", got)
	}
	dir, _ := writeDataSet(t, "data", 100_000)
	mustRun(t, c, "data", "push", "--copies", "1", dir, "data")
	for _, agent := range c.Agents {
		mustRun(t, c, "run", "--wait", "--where", "node = "+agent.Name, "--input", "data", "--", "sh", "-c", "ls $LLMOS_INPUTS/data")
	}
	mustRun(t, c, "keys", "rotate", "ca")
	rotate("rotated the content key to epoch 2; new transfers use new keys\n")
}

// checkKeyEncrypted checks that the key does not appear unencrypted in a server's replicated data.
func checkKeyEncrypted(t *testing.T, dir, key string) {
	t.Helper()
	secret, err := hex.DecodeString(key)
	if err != nil {
		t.Fatal(err)
	}
	if err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if bytes.Contains(content, secret) {
			t.Errorf("%s contains the unencrypted gossip key, want only an encrypted key", path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// startRequestLoop runs an llmos command in a loop in the background. The returned function stops
// the loop and returns the errors.
func startRequestLoop(t *testing.T, c *testCluster) (stopAndListFailures func() []string) {
	t.Helper()
	stop, failed := make(chan struct{}), make(chan []string)
	go func() {
		var failures []string
		for n := 0; ; n++ {
			select {
			case <-stop:
				if n == 0 {
					failures = append(failures, "the loop sent no request")
				}
				failed <- failures
				return
			default:
			}
			if out, err := c.Run(t.Context(), "ps"); err != nil {
				failures = append(failures, out+err.Error())
			}
		}
	}()
	return func() []string { close(stop); return <-failed }
}

// TestCARotationKeepsClusterAvailable rotates the certificate authority while a gang runs, users
// send requests and a server is killed.
func TestCARotationKeepsClusterAvailable(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 3, 2, "2xH100-80GB")
	mustRun(t, c, "run", "--name", "gang", "--tasks", "2", "--gpus", "1", "--", "sleep", "1000")
	wait.For(t, "the gang to run", func() bool { return len(c.TaskProcesses()) == 2 })
	tasks := c.TaskProcesses()
	idle, late := filepath.Join(t.TempDir(), "idle"), filepath.Join(t.TempDir(), "late")
	if err := os.CopyFS(idle, os.DirFS(c.ClientDir())); err != nil {
		t.Fatal(err)
	}
	before, err := c.Token(c.Ctx, "admin")
	if err != nil {
		t.Fatal(err)
	}
	if plan := mustRun(t, c, "keys", "rotate", "ca", "--dry-run"); !strings.Contains(plan, dryRunSuffix) {
		t.Errorf("llmos keys rotate --dry-run printed %q, want %q and no rotation", plan, dryRunSuffix)
	}
	stopRequests := startRequestLoop(t, c)
	mustRun(t, c, "keys", "rotate", "ca", "--keep", "0s")
	mustRun(t, c, "login", before, "--server", c.Servers[0].Addr, "--client-dir", late)
	mustRun(t, c, "ps", "--client-dir", late)
	c.Servers[1].Kill()
	if err := c.Servers[1].Start(); err != nil {
		t.Fatal(err)
	}
	waitForKeyRotation(t, c)
	for _, failures := range stopRequests() {
		t.Errorf("llmos ps failed during the CA rotation: %s", failures)
	}
	checkTasksSurvived(t, c, tasks)
	mustRun(t, c, "ps")
	if s := runCLI(t, c, "ps", "--client-dir", idle, "--timeout", "5s"); s.code == 0 {
		t.Error("llmos ps with a certificate of the old CA succeeded, want a failure")
	}
	if s := runCLI(t, c, "login", before, "--server", c.Servers[0].Addr, "--client-dir", filepath.Join(t.TempDir(), "never")); s.code == 0 {
		t.Error("llmos login with a token of the old CA succeeded, want a failure")
	}
	if _, err := c.AddAgent(c.Ctx, 2); err != nil {
		t.Fatal(err)
	}
	for _, p := range append(c.Servers, c.Agents[:2]...) { // restart each member to check the certificates on its disk
		p.Kill()
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	checkJobRuns(t, c, "after-rotation")
	checkTasksSurvived(t, c, tasks)
}

// TestAgentRejoinsAfterForcedCARotation replaces a leaked certificate authority immediately while
// an agent is down. The agent must rejoin with a new token under its old node ID, and its task must
// still be running. The forced rotation interrupts an ordinary rotation, whose CA must be replaced
// too.
func TestAgentRejoinsAfterForcedCARotation(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	mustRun(t, c, "run", "--name", "lasting", "--gpus", "1", "--", "sleep", "1000")
	wait.For(t, "the job to run", func() bool { return len(c.TaskProcesses()) == 1 })
	tasks, offline := c.TaskProcesses(), c.Agents[0]
	mustRun(t, c, "keys", "rotate", "ca")
	var leaked []string
	wait.For(t, "the agents to have certificates from both CAs", func() bool {
		out := mustRun(t, c, "keys")
		leaked = caFingerprints(out)
		return strings.Contains(out, "step 2 of 3") && !strings.Contains(out, "waiting for node")
	})
	offline.Kill()
	idleClientDir := filepath.Join(t.TempDir(), "asker") // This client directory is not used again until the old CA is removed.
	if err := os.CopyFS(idleClientDir, os.DirFS(c.ClientDir())); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "keys", "rotate", "ca", "--now", "--keep", "0s", "--client-dir", idleClientDir)
	waitForKeyRotation(t, c)
	if now := caFingerprints(mustRun(t, c, "keys", "--client-dir", idleClientDir)); len(leaked) != 2 || len(now) != 1 || slices.Contains(leaked, now[0]) {
		t.Fatalf("the CAs are %v, want one CA that is not among %v", now, leaked)
	}
	if err := offline.Start(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the agent to log a hint about a new token", func() bool {
		log, err := os.ReadFile(offline.LogFile)
		return err == nil && strings.Contains(string(log), "llmos token create --role agent")
	})
	offline.Stop(wait.Timeout)
	token, err := c.Token(c.Ctx, "agent")
	if err != nil {
		t.Fatal(err)
	}
	if err := offline.StartWith("--token", token); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "llmos ps to list the job as running", func() bool { return isListedInState(t, c, "lasting", "running") })
	checkTasksSurvived(t, c, tasks)
}

// caFingerprints returns the fingerprints of the CAs in the output of llmos keys.
func caFingerprints(out string) (fingerprints []string) {
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) > 2 && f[0] == "ca" {
			fingerprints = append(fingerprints, f[2])
		}
	}
	return fingerprints
}
