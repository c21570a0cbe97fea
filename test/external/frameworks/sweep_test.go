package frameworks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestSweepDetectsLoadBestModelAtEnd runs the same training twice. Only run 1 loads its best
// checkpoint, so that run stores the better model.
func TestSweepDetectsLoadBestModelAtEnd(t *testing.T) {
	if os.Getenv(frameworksEnv) == "" {
		t.Skip("make e2e-frameworks installs the frameworks and runs this test")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 1, Agents: 1}, clusterTimeout)
	work := t.TempDir()
	if err := os.CopyFS(work, os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) string {
		cmd := c.Command(c.Ctx, args...)
		cmd.Dir = work
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("llmos %s failed: %v\n%s", args[0], err, out)
		}
		return string(out)
	}
	python := filepath.Join(root, "bin", "frameworks", "torch", "bin", "python")
	run("run", "--wait", "--name=tune", "--code=upload", "--param=load=no,yes", "--save=out=model:best", "--", python, "trainer_sweep.py")
	const want = "The sweep's tags and dependent jobs use tune-1_1.\n"
	if out := run("runs", "tune"); !strings.HasSuffix(out, want) {
		t.Errorf("llmos runs printed:\n%s\nwant the ending %q", out, want)
	}
}
