package upgrade

import (
	"strings"
	"testing"

	"llmos/test/harness/fixture"
)

const personalSecret = "personal-value"

// addVersion9Objects adds the objects that came with state version 9.
func addVersion9Objects(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	set := c.Command(c.Ctx, "secret", "set", "--personal", "own-token")
	set.Stdin = strings.NewReader(personalSecret)
	if out, err := set.CombinedOutput(); err != nil {
		t.Fatalf("llmos secret set failed: %v: %s", err, out)
	}
	// The job stays pending, so the upgraded cluster must deliver the secret.
	c.MustRun("run", "--name", "personal", "--cpu", "10m", "--after", "saves:any", "--secret", "TOKEN=own-token",
		"--", "sh", "-c", "grep -qx "+personalSecret+" $LLMOS_SECRETS/TOKEN")
}

// checkVersion9ObjectsAreIntact checks the objects of addVersion9Objects. The job saves must have
// ended.
func checkVersion9ObjectsAreIntact(t *testing.T, c *fixture.Cluster) {
	t.Helper()
	c.MustRun("wait", "personal")
}
