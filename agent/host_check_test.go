package agent

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestUnreachableDataDirIsLogged(t *testing.T) {
	parent, err := os.MkdirTemp("/tmp", "parent") // Other users cannot traverse the parents of t.TempDir.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(parent) })
	for mode, want := range map[os.FileMode]bool{0o700: true, 0o755: false} {
		if err := os.Chmod(parent, mode); err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		logUnreachableDataDir(Config{TaskUser: "daemon", Log: slog.New(slog.NewTextHandler(&log, nil))}, filepath.Join(parent, "agent"))
		if got := strings.Contains(log.String(), "sudo chmod o+x "+parent); got != want {
			t.Errorf("logUnreachableDataDir() with the parent mode %o logged %q, want a chmod hint: %t", mode, log.String(), want)
		}
	}
}
