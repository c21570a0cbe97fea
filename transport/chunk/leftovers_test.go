package chunk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestEarlyFileOfOldAgentExpires covers the single weights files that an agent of 0.10.0 left as incomplete content.
// Such content has no bitmap, and its data file is a link to the file of a checkpoint or a version.
func TestEarlyFileOfOldAgentExpires(t *testing.T) {
	files := map[string][]byte{"weights": randomBytes(1, 2*MaxSize)}
	s := newStore(t, t.TempDir())
	version := addFiles(t, s, "model", files).Digest()
	versionFile := filepath.Join(s.contentDir(version, true), dataFileName(1))
	early := addFiles(t, newStore(t, t.TempDir()), ".llmos-early", files)
	dir := s.contentDir(early.Digest(), false)
	written := time.Now().Add(-partialRetention - time.Minute)
	for _, err := range []error{
		os.Mkdir(dir, 0o700),
		os.Link(versionFile, filepath.Join(dir, dataFileName(1))),
		os.WriteFile(filepath.Join(dir, manifestFile), early.Encode(), filePerm),
		os.Chtimes(filepath.Join(dir, manifestFile), written, written),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	s = newStore(t, s.dir)
	if s.Has(early.Digest()) {
		t.Error("the early file counts as complete content")
	}
	addFiles(t, s, "other", map[string][]byte{"file": {1}})
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the store keeps the early file (error: %v)", err)
	}
	if data, err := os.ReadFile(versionFile); !s.Has(version) || !bytes.Equal(data, files["weights"]) {
		t.Errorf("the version has lost its file (error: %v)", err)
	}
}
