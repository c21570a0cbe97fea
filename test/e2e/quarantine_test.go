package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// TestQuarantinedCheckpointCanBeAdopted restores a backup that lacks a job, and recovers the job's
// checkpoint as an artifact.
func TestQuarantinedCheckpointCanBeAdopted(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "1xH100-80GB")
	dir := t.TempDir()
	const empty = "no content is quarantined\n"
	if got := mustRun(t, c, "data", "quarantine"); got != empty {
		t.Errorf("llmos data quarantine on a new cluster printed %q, want %q", got, empty)
	}
	backup := filepath.Join(dir, "cluster.backup")
	mustRun(t, c, "backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(mustRun(t, c, "backup", "key")))
	id := c.submit(c.newTrainingSpec("train", 1, 1))
	c.waitForRunning(id)
	stored := storedCheckpointFiles(t, c.Agents[0], c.saveCheckpoint("train", id, 10, 1).Ranks[0])
	want, err := os.ReadFile(stored[len(stored)-1])
	if err != nil {
		t.Fatal(err)
	}

	c.Servers[0].Kill()
	if _, _, err := c.Restore(c.Ctx, backup); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	row := regexp.MustCompile(`(?m)^([0-9a-f]{12}) +` + c.Agents[0].Name + ` +checkpoint ` + id + `@10, rank 0 `)
	var listed []string
	wait.For(t, "the checkpoint to be quarantined", func() bool {
		listed = row.FindStringSubmatch(runCLI(t, c, "data", "quarantine").stdout)
		return listed != nil
	})
	checkRejected(t, c, "no connected node has quarantined content with the ID", "data", "adopt", "000000000000", "rescued")
	checkRejected(t, c, "the artifact name rescued@3 includes a version", "data", "adopt", listed[1], "rescued@3")

	version := strings.TrimSpace(mustRun(t, c, "data", "adopt", listed[1], "rescued"))
	wait.For(t, "the checkpoint to leave the quarantine", func() bool { return mustRun(t, c, "data", "quarantine") == empty })
	pulled := filepath.Join(dir, "pulled")
	mustRun(t, c, "data", "pull", version, pulled)
	if got, err := os.ReadFile(filepath.Join(pulled, ".llmos-tree", "files", "step-10", "weights")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the adopted artifact differs from the checkpoint: read %d of %d bytes, error %v", len(got), len(want), err)
	}
}
