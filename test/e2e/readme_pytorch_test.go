package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/manual"
)

// TestReadmeJobTrainsAndResumes runs the README's job, and continues it from its last checkpoint.
func TestReadmeJobTrainsAndResumes(t *testing.T) {
	skipIfShort(t)
	if exec.Command("/usr/bin/python3", "-c", "import importlib.util as u; assert u.find_spec('torch')").Run() != nil {
		t.Skip("the test needs Debian's PyTorch; run make frameworks")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	page, err := manual.Read("README.md")
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	s.env = append(s.env, "PATH="+bin+":/usr/bin:"+os.Getenv("PATH"))
	const example = "deploy/jobs/pytorch"
	source := os.DirFS(filepath.Join(s.root, example))
	s.root = t.TempDir() // the job saves in its working directory
	if err := os.CopyFS(filepath.Join(s.root, example), source); err != nil {
		t.Fatal(err)
	}
	s.startBackground("llmos dev", "dev")
	s.waitForOutput("llmos nodes", "ready")

	output := ""
	for _, block := range page.Blocks {
		switch {
		case block.Attributes["test"] != "pytorch":
		case block.Language == "yaml":
			if file, err := os.ReadFile(filepath.Join(s.root, example, "train.yaml")); err != nil || string(file) != block.Text {
				t.Errorf("the README's job file differs from %s/train.yaml (error: %v)", example, err)
			}
		default:
			for line := range strings.Lines(block.Text) {
				output += s.run(strings.TrimPrefix(strings.TrimSpace(line), "bin/"))
			}
		}
	}
	if err := os.RemoveAll(filepath.Join(s.root, example, "out")); err != nil {
		t.Fatal(err)
	}
	output += s.run("llmos run --follow --continue train-1")
	for _, want := range []string{"rank 1 starts after step 0", "train-1 succeeded", "rank 1 starts after step 3000"} {
		if !strings.Contains(output, want) {
			t.Errorf("the commands printed no %q", want)
		}
	}
}
