package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/raftlock"
	"llmos/test/harness/rig"
)

// TestDemoRunsToCompletion runs the program behind `make demo` and checks its output.
func TestDemoRunsToCompletion(t *testing.T) {
	skipIfShort(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	raftlock.Acquire(t)
	began := time.Now()
	cmd := exec.Command(filepath.Join(bin, "demo"), "-bin", bin)
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the demo failed: %v\n%s", err, out)
	}
	t.Logf("%.0f s\n%s", time.Since(began).Seconds(), out)
	for _, word := range []string{"Killing the leader", "became the new leader after", "training was not interrupted",
		"deleting its files", "resumed from the checkpoint at step",
		"sample text from the trained model", "consistency checks passed", "stopped all of its processes"} {
		if !strings.Contains(string(out), word) {
			t.Errorf("the demo's output does not contain %q", word)
		}
	}
}
