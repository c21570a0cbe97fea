package nodestatus

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/transport/datadir"
)

var discardLogger = slog.New(slog.DiscardHandler)

func mustOpenDataDir(t *testing.T, path string) *datadir.Dir {
	t.Helper()
	d, err := datadir.Open(path, 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

// A data directory records its host at the first start. A copy of the directory is rejected only
// while the original is in use.
func TestCopiedDataDirIsRejectedWhileOriginalIsInUse(t *testing.T) {
	dir := t.TempDir()
	d := mustOpenDataDir(t, filepath.Join(dir, "a"))
	for range 2 {
		if p, err := ClaimDataDir(d, d.Path("tasks"), discardLogger); err != nil || p.FileID == "" || p.BootID == "" || p.Host == "" {
			t.Fatalf("ClaimDataDir() = %+v, %v; want a file ID, a boot ID and a host", p, err)
		}
	}
	copied := mustOpenDataDir(t, filepath.Join(dir, "b"))
	written, err := os.ReadFile(d.Path(locationFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := copied.WriteFile(locationFile, written); err != nil {
		t.Fatal(err)
	}
	if _, err := ClaimDataDir(copied, copied.Path("tasks"), discardLogger); err == nil || !strings.Contains(err.Error(), "is a copy of "+d.Path()) {
		t.Errorf("ClaimDataDir() on a copy returned %v while the original is in use, want \"is a copy of\"", err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := ClaimDataDir(copied, copied.Path("tasks"), discardLogger); err != nil {
		t.Errorf("ClaimDataDir() on a copy returned %v after the original was released, want success", err)
	}
}

func TestDataDirLockErrorNamesOtherHost(t *testing.T) {
	dir := t.TempDir()
	d := mustOpenDataDir(t, dir)
	_, locked := datadir.Open(dir, 0o700)
	if locked == nil {
		t.Fatal("datadir.Open() succeeded on a locked directory, want an error")
	}
	if err := d.WriteJSON(locationFile, DataDirLocation{Host: "h1", BootID: "another"}); err != nil {
		t.Fatal(err)
	}
	if err := ExplainDataDirConflict(dir, locked); !strings.Contains(err.Error(), "belongs to host h1, but this host is ") {
		t.Errorf("ExplainDataDirConflict() = %v, want an error that names the other host h1", err)
	}
	if err := d.WriteJSON(locationFile, datadir.CurrentLocation(dir)); err != nil {
		t.Fatal(err)
	}
	if err := ExplainDataDirConflict(dir, locked); err != locked {
		t.Errorf("ExplainDataDirConflict() for this host = %v, want the lock error unchanged", err)
	}
}
