package recipes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

func TestPySpyProfilesRunningTask(t *testing.T) {
	p := startProject(t, findVirtualEnv(t, "LLMOS_TEST_RECIPES", "e2e-recipes"), rig.Config{Agents: 1})
	p.runBlock("busy")
	p.WaitUntilReady("busy")
	const frame = "train_step (busy.py:"
	if out := p.runBlock("py-spy"); !strings.Contains(out, frame) {
		t.Errorf("py-spy printed %q, want the frame %q", out, frame)
	}
	graph, err := os.ReadFile(filepath.Join(p.dir, "profile.svg"))
	if err != nil || !strings.Contains(string(graph), frame) {
		t.Errorf("the flame graph is %q (error: %v), want the frame %q", graph, err, frame)
	}
}
