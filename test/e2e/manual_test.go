package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/manual"
)

// TestUserManualExamplesRunSuccessfully runs the blocks of the manual that are marked with "run".
// Each page gets its own llmos dev cluster and working directory. LLMOS_TEST_PAGES selects pages by
// a prefix of their path.
func TestUserManualExamplesRunSuccessfully(t *testing.T) {
	skipIfShort(t)
	pages, err := manual.ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	prefix := os.Getenv("LLMOS_TEST_PAGES")
	pages = slices.DeleteFunc(pages, func(page *manual.Page) bool {
		return !strings.HasPrefix(page.Path, prefix) || !slices.ContainsFunc(page.Blocks, func(b manual.Block) bool { return b.Has("run") })
	})
	if len(pages) == 0 {
		t.Fatalf("no page with the prefix %q has an example to run", prefix)
	}
	for _, page := range pages {
		t.Run(page.Path, func(t *testing.T) {
			t.Parallel()
			s, gateway := newExampleShell(t), fixture.FreeAddr(t)
			s.startBackground("llmos dev --console none --gateway "+gateway+" --listen "+fixture.FreeAddr(t)+" --agent-listen "+fixture.FreeAddr(t), "dev")
			s.waitForOutput("llmos nodes", "ready")
			for _, block := range page.Blocks {
				block.Text = strings.ReplaceAll(block.Text, "127.0.0.1:7380", gateway)
				if name := block.Attributes["file"]; name != "" {
					s.writeFile(filepath.Join(s.root, name), block.Text)
				}
				if block.Has("run") {
					script := filepath.Join(t.TempDir(), "example.sh")
					s.writeFile(script, block.Text)
					t.Logf("%s:\n%s", block.Position(), block.Text)
					s.run("bash -e " + script)
				}
			}
		})
	}
}

// newExampleShell returns a shell that has llmos in PATH and can import the Python SDK. Its working
// directory is empty except for links to the example jobs and the manual.
func newExampleShell(t *testing.T) *shell {
	t.Helper()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	repository, work := s.root, t.TempDir()
	for _, name := range []string{"deploy", "docs"} {
		if err := os.Symlink(filepath.Join(repository, name), filepath.Join(work, name)); err != nil {
			t.Fatal(err)
		}
	}
	s.root = work
	s.env = append(s.env, "PATH="+bin+":"+os.Getenv("PATH"),
		"PYTHONPATH="+filepath.Join(repository, "agent/sdk/python/src")+":"+os.Getenv("LLMOS_TEST_CLOUDPICKLE"))
	return s
}

func (s *shell) writeFile(path, text string) {
	s.t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		s.t.Fatal(err)
	}
}
