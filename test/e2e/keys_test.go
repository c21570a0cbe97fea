package e2e

import (
	"bytes"
	"encoding/hex"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/rig"
)

// noDelay ends the output of a dry run if all servers and agents are reachable.
const noDelay = "no server or agent would delay the rotation\ndry run: no changes were applied"

// rotated waits until no key rotation is in progress.
func rotated(t *testing.T, c *rig.Cluster) {
	t.Helper()
	ended := func() bool {
		s := llmos(t, c, "keys")
		return s.code == 0 && !strings.Contains(s.out, "rotating the ")
	}
	for range 2 { // wait twice as long, because members restart during the rotation
		if eventually(ended) {
			return
		}
	}
	t.Fatalf("the rotation does not end: %s", llmos(t, c, "keys").out)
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
	_, c := start(t, 3, 2, "1xH100-80GB")
	old := gossipKey(t, c.Servers[0])
	if plan := did(t, c, "keys", "rotate", "gossip", "--dry-run"); !strings.Contains(plan, noDelay) || strings.Contains(did(t, c, "keys"), "rotating the ") {
		t.Errorf("a dry run said %q", plan)
	}
	refuses(t, c, `unknown cluster key "raft"`, "keys", "rotate", "raft")

	killed, away := c.Servers[2], c.Agents[1]
	away.Kill()
	killed.Kill()
	waitFor(t, "a rotation to begin", func() bool { return llmos(t, c, "keys", "rotate", "gossip").code == 0 })
	waitFor(t, "the killed server to be waited for", func() bool {
		return strings.Contains(llmos(t, c, "keys").out, "at "+killed.Addr+": the server is unreachable")
	})
	refuses(t, c, "the gossip key is already being rotated", "keys", "rotate", "gossip")
	if err := killed.Start(); err != nil {
		t.Fatal(err)
	}
	rotated(t, c)
	now := gossipKey(t, c.Servers[0])
	if now == old {
		t.Error("the key is the old one")
	}
	for _, p := range append(c.Servers, c.Agents[0]) {
		if got := gossipKey(t, p); got != now {
			t.Errorf("%s has key %.8s, the first server %.8s", p.Name, got, now)
		}
	}
	if err := away.Start(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the agent that was away to get the key", func() bool { return gossipKey(t, away) == now })
	runsNext(t, c, "after-rotation")
	for _, key := range []string{old, now} {
		notInClear(t, filepath.Join(c.Servers[0].DataDir, "raft"), key)
	}
}

// TestContentKeyRotation rotates the content key and then reads an artifact on both nodes. A CA
// rotation must not block the next rotation.
func TestContentKeyRotation(t *testing.T) {
	_, c := start(t, 1, 2, "none")
	fingerprint := func() string {
		_, row, _ := strings.Cut(did(t, c, "keys"), "\ncontent ")
		return strings.Fields(row)[1]
	}
	rotate := func(want string, flags ...string) {
		t.Helper()
		if got := did(t, c, append([]string{"keys", "rotate", "content"}, flags...)...); got != want {
			t.Errorf("llmos keys rotate content %v printed %q, want %q", flags, got, want)
		}
	}
	first := fingerprint()
	rotate("the content key would be rotated to epoch 1\ndry run: no changes were applied\n", "--dry-run")
	refuses(t, c, "--now and --keep do not apply to the content key, because its rotation completes immediately", "keys", "rotate", "content", "--now")
	if got := fingerprint(); got != first {
		t.Errorf("llmos keys shows the fingerprint %s before a rotation, want %s", got, first)
	}
	rotate("rotated the content key to epoch 1; new transfers use new keys\n")
	if got := fingerprint(); got == first {
		t.Errorf("llmos keys shows the fingerprint %s after a rotation, want another fingerprint", got)
	}
	dir, _ := dataSet(t, "data", 100_000)
	did(t, c, "data", "push", "--copies", "1", dir, "data")
	for _, agent := range c.Agents {
		did(t, c, "run", "--wait", "--where", "node = "+agent.Name, "--input", "data", "--", "sh", "-c", "ls $LLMOS_INPUTS/data")
	}
	did(t, c, "keys", "rotate", "ca")
	rotate("rotated the content key to epoch 2; new transfers use new keys\n")
}

// notInClear checks that the key does not appear unencrypted in a server's replicated data.
func notInClear(t *testing.T, dir, key string) {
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
			t.Errorf("%s holds a key in clear", path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// asking runs an llmos command in a loop in the background. The returned function stops the loop
// and returns the errors.
func asking(t *testing.T, c *rig.Cluster) func() []string {
	t.Helper()
	stop, failed := make(chan struct{}), make(chan []string)
	go func() {
		var wrong []string
		for n := 0; ; n++ {
			select {
			case <-stop:
				if n == 0 {
					wrong = append(wrong, "nothing was asked")
				}
				failed <- wrong
				return
			default:
			}
			if out, err := c.Run(t.Context(), "ps"); err != nil {
				wrong = append(wrong, out+err.Error())
			}
		}
	}()
	return func() []string { close(stop); return <-failed }
}

// TestCARotationKeepsClusterAvailable rotates the certificate authority while a gang runs, users
// send requests and a server is killed.
func TestCARotationKeepsClusterAvailable(t *testing.T) {
	slow(t)
	ctx, c := start(t, 3, 2, "2xH100-80GB")
	did(t, c, "run", "--name", "gang", "--tasks", "2", "--gpus", "1", "--", "sleep", "1000")
	waitFor(t, "the gang to run", func() bool { return len(c.TaskProcesses()) == 2 })
	tasks := c.TaskProcesses()
	idle, late := filepath.Join(t.TempDir(), "idle"), filepath.Join(t.TempDir(), "late")
	if err := os.CopyFS(idle, os.DirFS(c.ClientDir())); err != nil {
		t.Fatal(err)
	}
	before, err := c.Token(ctx, "user")
	if err != nil {
		t.Fatal(err)
	}
	if plan := did(t, c, "keys", "rotate", "ca", "--dry-run"); !strings.Contains(plan, noDelay) {
		t.Errorf("a dry run said %q", plan)
	}
	answers := asking(t, c)
	did(t, c, "keys", "rotate", "ca", "--keep", "0s")
	did(t, c, "login", before, "--server", c.Servers[0].Addr, "--client-dir", late)
	did(t, c, "ps", "--client-dir", late)
	c.Servers[1].Kill()
	if err := c.Servers[1].Start(); err != nil {
		t.Fatal(err)
	}
	rotated(t, c)
	for _, wrong := range answers() {
		t.Errorf("a request failed: %s", wrong)
	}
	same(t, c, tasks)
	did(t, c, "ps")
	if s := llmos(t, c, "ps", "--client-dir", idle, "--timeout", "5s"); s.code == 0 {
		t.Error("a certificate of the old authority is still taken")
	}
	if s := llmos(t, c, "login", before, "--server", c.Servers[0].Addr, "--client-dir", filepath.Join(t.TempDir(), "never")); s.code == 0 {
		t.Error("a token of the old authority still admits")
	}
	next, err := c.AddAgent(ctx, 2)
	if err != nil {
		t.Fatal(err)
	}
	c.Agents = append(c.Agents, next)
	for _, p := range append(c.Servers, c.Agents[:2]...) { // restart each member to check the certificates on its disk
		p.Kill()
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	runsNext(t, c, "after-rotation")
	same(t, c, tasks)
}

// TestAgentRejoinsAfterForcedCARotation replaces a leaked certificate authority immediately while
// an agent is down. The agent must rejoin with a new token under its old node ID, and its task must
// still be running. The forced rotation interrupts an ordinary rotation, whose CA must be replaced
// too.
func TestAgentRejoinsAfterForcedCARotation(t *testing.T) {
	slow(t)
	ctx, c := start(t, 1, 2, "1xH100-80GB")
	did(t, c, "run", "--name", "lasting", "--gpus", "1", "--", "sleep", "1000")
	waitFor(t, "the job to run", func() bool { return len(c.TaskProcesses()) == 1 })
	tasks, away := c.TaskProcesses(), c.Agents[0]
	did(t, c, "keys", "rotate", "ca")
	var leaked []string
	waitFor(t, "the agents to have certificates from both CAs", func() bool {
		out := did(t, c, "keys")
		leaked = caFingerprints(out)
		return strings.Contains(out, "step 2 of 3") && !strings.Contains(out, "waiting for node")
	})
	away.Kill()
	asker := filepath.Join(t.TempDir(), "asker") // This client directory is not used again until the old CA is removed.
	if err := os.CopyFS(asker, os.DirFS(c.ClientDir())); err != nil {
		t.Fatal(err)
	}
	did(t, c, "keys", "rotate", "ca", "--now", "--keep", "0s", "--client-dir", asker)
	rotated(t, c)
	if now := caFingerprints(did(t, c, "keys", "--client-dir", asker)); len(leaked) != 2 || len(now) != 1 || slices.Contains(leaked, now[0]) {
		t.Fatalf("the CAs are %v, want one CA that is not among %v", now, leaked)
	}
	if err := away.Start(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the agent to say what helps", func() bool {
		log, err := os.ReadFile(away.LogFile)
		return err == nil && strings.Contains(string(log), "llmos token create --role agent")
	})
	away.Stop(patience)
	token, err := c.Token(ctx, "agent")
	if err != nil {
		t.Fatal(err)
	}
	if err := away.StartWith("--token", token); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the job to be known to run", func() bool { return shown(t, c, "lasting", "running") })
	same(t, c, tasks)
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
