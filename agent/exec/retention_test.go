package exec

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWorkdirIsRetainedIfNoMarkerCanBeCreated(t *testing.T) {
	for name, retain := range map[string]func(dir string) error{
		"RetainWorkdir":      RetainWorkdir,
		"MarkUnstoredFiles":  MarkUnstoredFiles,
		"RetainWrittenFiles": func(dir string) error { return RetainWrittenFiles(dir, false) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.Mkdir(HomeDir(dir), 0o700); err != nil {
				t.Fatal(err)
			}
			// These links make the creation fail, as a disk without free inodes does.
			for _, marker := range []string{retainMarkerFile, unstoredMarkerFile} {
				if err := os.Symlink("missing/file", filepath.Join(dir, marker)); err != nil {
					t.Fatal(err)
				}
			}
			if err := retain(dir); err != nil {
				t.Fatal(err)
			}
			if err := PruneTaskDir(dir); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(HomeDir(dir)); err != nil {
				t.Errorf("Stat() after PruneTaskDir() returned %v, want the working directory to remain", err)
			}
			if !HasUnstoredFiles(dir) {
				t.Error("HasUnstoredFiles() = false, want true")
			}
			if err := DeleteWorkdir(dir); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(HomeDir(dir)); err == nil || IsWorkdirRetained(dir) {
				t.Error("the working directory is still retained after DeleteWorkdir(), want it deleted")
			}
		})
	}
}
