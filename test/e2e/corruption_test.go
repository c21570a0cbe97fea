package e2e

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// soleStoredFilePath returns the path of the only data file in an agent's store, or "" if the store has no
// complete content.
func soleStoredFilePath(a *rig.Process) string {
	paths, _ := filepath.Glob(filepath.Join(a.DataDir, "checkpoints", "objects", "*", "[0-9]*"))
	if len(paths) != 1 {
		return ""
	}
	return paths[0]
}

// corruptStoredFile changes one byte of an agent's copy and keeps the modification time.
func corruptStoredFile(t *testing.T, a *rig.Process, offset int) {
	t.Helper()
	path := soleStoredFilePath(a)
	info, statErr := os.Stat(path)
	data, err := os.ReadFile(path)
	if err = errors.Join(statErr, err); err != nil {
		t.Fatal(err)
	}
	data[offset] ^= 1
	if err := errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, data, 0), os.Chtimes(path, time.Time{}, info.ModTime())); err != nil {
		t.Fatal(err)
	}
}

// TestCorruptArtifactIsRepaired corrupts copies of an artifact and checks that a task, a pull and a
// second push each lead to two intact copies.
func TestCorruptArtifactIsRepaired(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	dir, files := writeDataSet(t, "weights", 6_000_000)
	source, want := filepath.Join(dir, "part-0", "00.bin"), files["part-0/00.bin"]
	waitForIntactCopies := func() {
		t.Helper()
		wait.For(t, "intact copies on both nodes", func() bool {
			listed := []byte(mustRun(t, c, "data", "ls", "weights"))
			for _, a := range c.Agents {
				if got, _ := os.ReadFile(soleStoredFilePath(a)); !bytes.Equal(got, want) || !bytes.Contains(listed, []byte(a.Name)) {
					return false
				}
			}
			return true
		})
	}
	mustRun(t, c, "data", "push", source, "weights")
	waitForIntactCopies()

	corruptStoredFile(t, c.Agents[0], 10)
	corruptStoredFile(t, c.Agents[0], 5_000_000)
	mustRun(t, c, "run", "--wait", writeJobFile(t, "name: read\nwhere: node = "+c.Agents[0].Name+"\ninputs: [weights]\ncommand: cmp $LLMOS_INPUTS/weights/00.bin "+source+"\n"))
	waitForIntactCopies()

	corruptStoredFile(t, c.Agents[0], 3_000_000)
	corruptStoredFile(t, c.Agents[1], 3_000_000)
	if got := mustRun(t, c, "data", "push", source, "weights"); got != "weights@1\n" {
		t.Errorf("the second llmos data push printed %q, want weights@1", got)
	}
	waitForIntactCopies()

	// No copy is intact, but each chunk is intact in one copy.
	corruptStoredFile(t, c.Agents[0], 2_000_000)
	corruptStoredFile(t, c.Agents[1], 4_000_000)
	dest := t.TempDir()
	mustRun(t, c, "data", "pull", "weights", dest)
	if got, err := os.ReadFile(filepath.Join(dest, "00.bin")); !bytes.Equal(got, want) {
		t.Errorf("the pulled file differs from the pushed file (read error: %v), want equal content", err)
	}
	mustRun(t, c, "data", "push", source, "weights")
	waitForIntactCopies()
}
