package clienttransfer

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// TestHuggingFaceSnapshotIsNamedAfterArtifact checks that a snapshot directory from the Hugging
// Face cache is pushed under the artifact's name. Any other directory keeps its own name.
func TestHuggingFaceSnapshotIsNamedAfterArtifact(t *testing.T) {
	dir := t.TempDir()
	for _, directory := range []string{"models--org--big/blobs", "models--org--big/snapshots/0123abcd", "mine/snapshots/first"} {
		if err := os.MkdirAll(filepath.Join(dir, directory), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]string{"models--org--big/snapshots/0123abcd": "llama", "models--org--big": "models--org--big", "mine/snapshots/first": "first"} {
		if got := contentName(filepath.Join(dir, path), "org/llama"); got != want {
			t.Errorf("contentName(%s) = %s, want %s", path, got, want)
		}
	}
}

// TestPullErrorExplainsFullDisk checks that the error for a full disk names the destination and
// ends with a hint.
func TestPullErrorExplainsFullDisk(t *testing.T) {
	const want = "cannot write /models/llama: not enough disk space (hint: free disk space and run the command again)"
	if got := wrapPullError("/models/llama", &os.PathError{Op: "write", Path: "x", Err: syscall.ENOSPC}); got.Error() != want {
		t.Errorf("wrapPullError() = %v, want %s", got, want)
	}
}
