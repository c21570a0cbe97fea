package chunk

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestNewContentDoesNotReadTheManifestsOfOldSnapshots(test *testing.T) {
	t := newSnapshotTest(test, randomBytes(1, 1000))
	user := Uploader{ID: "jane", Readable: map[Digest]bool{}}
	var old []Digest
	for i := range 4 {
		m, _ := t.upload(fmt.Sprint("edit ", i))
		user.Readable[m.Digest()] = true
		old = append(old, m.Digest())
	}
	latest, _ := t.upload("latest")
	user.Readable[latest.Digest()] = true
	// The store removes content when it fails to read the manifest, which reveals each attempt.
	for _, d := range old {
		if err := os.Remove(filepath.Join(t.node.contentDir(d, true), manifestFile)); err != nil {
			t.Fatal(err)
		}
	}

	next := addFiles(t, t.client, SnapshotName, map[string][]byte{"library": t.library, "main": []byte("next")})
	upload, err := t.node.BeginUpload(t.Context(), next, user)
	if err != nil {
		t.Fatal(err)
	}
	defer upload.Close()
	if wanted := upload.WantedChunks(); len(wanted) != 1 || wanted[0] != (Range{1, 2}) {
		t.Errorf("WantedChunks() = %v, want only the edit", wanted)
	}
	addFiles(t, t.node, "output", map[string][]byte{"result": []byte("result")})
	for i, d := range old {
		if !t.node.Has(d) {
			t.Errorf("the store has read the manifest of snapshot %d", i)
		}
	}
}
