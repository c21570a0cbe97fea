package chunk

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestSharedCopyIsReusedOnlyInItsScopeAndWhileUnchanged(t *testing.T) {
	dir := t.TempDir()
	s, err := OpenStore(filepath.Join(dir, "store"), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	link := func(scope, name string, wantWrite bool) {
		t.Helper()
		wrote := false
		c := SharedCopy{Scope: scope, Size: 4, Mode: 0o644, UID: -1, Modified: time.Unix(1000, 0)}
		err := s.LinkSharedCopy(t.Context(), c, filepath.Join(dir, name), func(f *os.File) error {
			wrote = true
			_, err := f.WriteString("data")
			return err
		})
		if data, _ := os.ReadFile(filepath.Join(dir, name)); err != nil || wrote != wantWrite || string(data) != "data" {
			t.Fatalf("LinkSharedCopy() for %s returned %v with the data %q, and made a copy: %v; want the data, and %v", name, err, data, wrote, wantWrite)
		}
	}
	link("red", "first", true)
	link("red", "second", false)
	link("blue", "other", true)
	if err := os.WriteFile(filepath.Join(dir, "first"), []byte("edit"), 0o644); err != nil {
		t.Fatal(err)
	}
	link("red", "third", true)
	if err := os.Remove(filepath.Join(dir, "third")); err != nil {
		t.Fatal(err)
	}
	s.RemoveUnusedCopies()
	if red, blue := s.SharedCopyBytes("red"), s.SharedCopyBytes("blue"); red != 0 || blue != 4 {
		t.Errorf("SharedCopyBytes() = %d and %d, want 0 for the unused copy and 4 for the linked copy", red, blue)
	}
}
