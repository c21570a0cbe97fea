package sandbox

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// TestFileAccessUsesTaskUserPermissions checks that code that runs with a user's permissions can
// read that user's files but not root's, and that the caller keeps its own permissions afterwards.
func TestFileAccessUsesTaskUserPermissions(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can take another user's rights")
	}
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, owner := range map[string]int{"root's": 0, "nobody's": 65534} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chown(path, owner, owner)); err != nil {
			t.Fatal(err)
		}
		var err error
		WithUserFileAccess(&syscall.Credential{Uid: 65534, Gid: 65534}, func() { _, err = os.ReadFile(path) })
		if errors.Is(err, fs.ErrPermission) != (owner == 0) {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := os.ReadFile(path); err != nil {
			t.Errorf("%s afterwards: %v", name, err)
		}
	}
}
