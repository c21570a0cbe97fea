package envbuild

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec/diskusage"
	"llmos/proto/taskconventions"
)

func TestDiskUsageSampleIsNoAccessOfTheBuild(t *testing.T) {
	taskDir := t.TempDir()
	workdir := filepath.Join(taskDir, "work")
	root := filepath.Join(workdir, taskconventions.EnvironmentDir)
	// The sample must count both files, although each path resembles that of the project's copy.
	for _, dir := range []string{filepath.Join(workdir, "src-app"), filepath.Join(root, prefixDir)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	sources, err := copySources(Request{Workdir: workdir}, root)
	if err != nil {
		t.Fatal(err)
	}

	watcher := watchAccesses(sources.dir)
	sample := diskusage.Summarize(taskDir, 100)
	accesses := watcher.stop()

	if accesses.Unknown {
		t.Skip("inotify is unavailable")
	}
	if len(accesses.Opened) > 0 {
		t.Errorf("the build has observed the accesses %v, want none", accesses.Opened)
	}
	if sample.Files != 2 {
		t.Errorf("the sample has %d files, want 2", sample.Files)
	}
}
