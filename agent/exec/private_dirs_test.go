package exec

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// A task can replace a private directory with a link at any time, even between the shim's check of
// the directory and its use.
func TestTaskDirSetupDoesNotFollowSymlinks(t *testing.T) {
	home, outside := t.TempDir(), t.TempDir()
	if err := errors.Join(os.Symlink(outside, home+"/out"), os.Mkdir(outside+"/dir", 0o755), os.WriteFile(outside+"/file", nil, 0o600),
		os.Link(outside+"/file", home+"/file")); err != nil {
		t.Fatal(err)
	}
	user := &syscall.Credential{Uid: uint32(os.Geteuid()), Gid: uint32(os.Getegid())}
	if createPrivateDirs([]string{home, home + "/out/new"}, Spec{}, user) == nil {
		t.Error("createPrivateDirs() succeeded through a symlink, want an error")
	}
	for _, path := range []string{home + "/out/dir", home + "/file"} {
		if chownPrivate([]string{home}, path, user) == nil {
			t.Errorf("chownPrivate(%s) succeeded through a link, want an error", path)
		}
	}
}
