package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestQuarantinedCheckpointCanBeAdopted restores a backup that lacks a job, and recovers the job's
// checkpoint as an artifact.
func TestQuarantinedCheckpointCanBeAdopted(t *testing.T) {
	slow(t)
	d := sit(t, 1, "1xH100-80GB")
	c, dir := d.c, t.TempDir()
	const empty = "no content is quarantined\n"
	if got := must(t, c, "data", "quarantine"); got != empty {
		t.Errorf("a new cluster lists %q", got)
	}
	backup := filepath.Join(dir, "cluster.backup")
	must(t, c, "backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(must(t, c, "backup", "key")))
	id := d.submit(d.training("train", 1, 1))
	d.seeRunning(id)
	stored := storedContent(t, c.Agents[0], d.save("train", id, 10, 1).Ranks[0])
	want, err := os.ReadFile(stored[len(stored)-1])
	if err != nil {
		t.Fatal(err)
	}

	c.Servers[0].Kill()
	if _, _, err := c.Restore(d.ctx, backup); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(d.ctx); err != nil {
		t.Fatal(err)
	}
	row := regexp.MustCompile(`(?m)^([0-9a-f]{12}) +` + c.Agents[0].Name + ` +checkpoint ` + id + `@10, rank 0 `)
	var listed []string
	waitFor(t, "the checkpoint to be quarantined", func() bool {
		listed = row.FindStringSubmatch(llmos(t, c, "data", "quarantine").out)
		return listed != nil
	})
	refuses(t, c, "no connected node has quarantined content with the ID", "data", "adopt", "000000000000", "rescued")
	refuses(t, c, "the artifact name rescued@3 includes a version", "data", "adopt", listed[1], "rescued@3")

	version := strings.TrimSpace(must(t, c, "data", "adopt", listed[1], "rescued"))
	waitFor(t, "the checkpoint to leave the quarantine", func() bool { return must(t, c, "data", "quarantine") == empty })
	pulled := filepath.Join(dir, "pulled")
	must(t, c, "data", "pull", version, pulled)
	if got, err := os.ReadFile(filepath.Join(pulled, ".llmos-tree", "files", "step-10", "weights")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the adopted artifact differs from the checkpoint: read %d of %d bytes, error %v", len(got), len(want), err)
	}
}
