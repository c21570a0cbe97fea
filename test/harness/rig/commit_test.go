package rig

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestMissingCommitErrorExplainsHowToFetch checks the error for a commit that is not in the clone,
// for example because the clone is shallow.
func TestMissingCommitErrorExplainsHowToFetch(t *testing.T) {
	full, shallow := t.TempDir(), filepath.Join(t.TempDir(), "shallow")
	run := func(args ...string) {
		t.Helper()
		cmd := exec.Command("git", args...)
		cmd.Dir = full
		cmd.Env = append(os.Environ(), "GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@example.com", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@example.com")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("git %s failed with %v, want success: %s", args, err, out)
		}
	}
	run("init", "-q")
	run("commit", "-q", "--allow-empty", "-m", "first")
	run("tag", "first")
	run("commit", "-q", "--allow-empty", "-m", "second")
	run("clone", "-q", "--depth", "1", "--no-tags", "file://"+full, shallow)

	if commit, err := FindCommit(t.Context(), full, "first"); err != nil || len(commit.ID) != 40 {
		t.Errorf("FindCommit(first) = %v, %v; want a commit with a 40-digit ID", commit, err)
	}
	for root, want := range map[string]string{
		shallow: "commit abcdef1 is not in this shallow clone; git fetch --unshallow brings it",
		full:    "there is no commit abcdef1 here; git fetch may bring it, and git log lists those that are there",
	} {
		if _, err := FindCommit(t.Context(), root, "abcdef1"); err == nil || strings.TrimSpace(err.Error()) != want {
			t.Errorf("FindCommit() of a missing commit = %v, want %q", err, want)
		}
	}
}
