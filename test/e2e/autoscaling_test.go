package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/wait"
	"llmos/transport"
)

// TestEphemeralNodeJoinsThroughAgentAndReturnsAfterRemoval follows one host of an autoscaling
// group. The host joins through another agent, is removed while it is down, and returns when none
// of the server addresses that it knows is valid.
func TestEphemeralNodeJoinsThroughAgentAndReturnsAfterRemoval(t *testing.T) {
	if testing.Short() {
		t.Skip("waits 10 seconds for the leader's garbage collection")
	}
	c := startCluster(t, 1, 1, "1xH100-80GB")
	seed := c.Agents[0]
	text := strings.TrimSpace(mustRun(t, c, "token", "create", "--reusable", "--ephemeral", "--label", "pool=spot", "--expires", "90d", "--quiet"))
	token, err := transport.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	mustRun(t, c, "config", "set", "ephemeral_retention=1s")
	spot, err := c.NewAgent(1)
	if err != nil {
		t.Fatal(err)
	}
	c.Agents = append(c.Agents, spot)
	startSpot := func(args ...string) {
		t.Helper()
		if err := spot.StartWith(append(args, "--label", "pool=secure")...); err != nil {
			t.Fatal(err)
		}
	}
	isReady := func() bool {
		out := runCLI(t, c, "nodes", spot.Name).stdout
		return strings.Contains(out, "ready, ephemeral") && strings.Contains(out, "pool=spot") && strings.Contains(out, "joined with reusable token "+token.ID)
	}
	startSpot("--join", seed.Addr, "--token", text)
	wait.For(t, "the node to join through an agent", isReady)
	wait.For(t, "the node to save the other agent's address", func() bool {
		saved, _ := os.ReadFile(filepath.Join(spot.DataDir, "peers.json"))
		return strings.Contains(string(saved), seed.Addr)
	})
	if out := mustRun(t, c, "token", "ls"); !strings.Contains(out, "any ephemeral agent") || !strings.Contains(out, "pool=spot") {
		t.Errorf("llmos token ls printed %q, want an ephemeral agent token with the label pool=spot", out)
	}

	spot.Kill()
	wait.For(t, "the node to be removed", func() bool { return !strings.Contains(mustRun(t, c, "nodes"), spot.Name) })
	// The agent's own address stands for a server that was replaced.
	if err := os.WriteFile(filepath.Join(spot.DataDir, "servers.json"), []byte(`["`+spot.Addr+`"]`), 0o600); err != nil {
		t.Fatal(err)
	}
	startSpot("--no-gossip")
	wait.For(t, "the agent to report the removal", func() bool {
		return strings.Contains(spot.LogTail(), "was removed because it was unreachable for too long")
	})
	spot.Kill()
	startSpot("--token", text)
	wait.For(t, "the node to join again", isReady)
	mustRun(t, c, "token", "revoke", token.ID)
	if !isReady() {
		t.Error("the node changed after its join token was revoked, want a ready ephemeral node with the same label")
	}
}
