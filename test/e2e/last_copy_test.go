package e2e

import (
	"strings"
	"testing"
)

// TestRemovingLastArtifactCopyNeedsForce retires the only node that stores an artifact.
func TestRemovingLastArtifactCopyNeedsForce(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "1xH100-80GB")
	node := c.Agents[0].Name
	dir, _ := writeDataSet(t, "weights", 100)
	mustRun(t, c, "data", "push", dir, "weights")
	const weights = "1 artifact version (100 bytes): artifact weights@1"
	expect := func(code int, want string, args ...string) {
		t.Helper()
		if s := runCLI(t, c, args...); s.code != code || !strings.Contains(s.stdout+s.stderr, want) {
			t.Errorf("llmos %v: exit code %d, output %q; want %d and %q", args, s.code, s.stdout+s.stderr, code, want)
		}
	}
	const toCopy, exitConflict = ": data that must still be copied to another ready node: " + weights, 6
	expect(0, node+toCopy, "drain", node)
	expect(0, node+toCopy, "nodes")
	expect(exitConflict, "the node's certificate was revoked, but node "+node+" was not removed, because no other ready node has a copy of "+weights, "nodes", "rm", node, "--revoke")
	expect(0, "unavailable, all copies are on unreachable nodes: "+weights, "status")
	if got := mustRun(t, c, "keys", "rotate", "ca", "--dry-run"); strings.Contains(got, node) {
		t.Errorf("llmos keys rotate --dry-run printed %q, want no mention of the revoked node", got)
	}
	expect(exitConflict, weights, "nodes", "rm", node)
	expect(0, "no ready node has a copy of "+weights, "nodes", "rm", node, "--force")
	expect(0, "lost: "+weights, "status")
}
