package chunk

import (
	"errors"
	"path/filepath"
	"testing"
)

func TestSnapshotsStopSharingAFileOnceItsDamageIsFound(t *testing.T) {
	client := newTempStore(t)
	node := newTempStore(t)
	upload := func(edit string, wantChunks int) *Manifest {
		t.Helper()
		m := addFiles(t, client, SnapshotName, map[string][]byte{"library": randomBytes(1, 1000), "main": []byte(edit)})
		if written := copyMissingChunks(t, node, client, m); len(written) != wantChunks {
			t.Fatalf("the %s upload sent the chunks %v, want %d chunks", edit, written, wantChunks)
		}
		return m
	}
	stage := func(m *Manifest) error {
		_, err := node.Stage(t.Context(), m.Digest(), filepath.Join(t.TempDir(), "task"), -1, -1, ReadWrite)
		return err
	}
	corruptChunksSilently(t, node, upload("first", 2), 1, 0)
	if err := stage(upload("second", 1)); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("Stage() with a damaged shared file returned %v, want ErrCorrupt", err)
	}
	if err := stage(upload("third", 2)); err != nil {
		t.Fatal(err)
	}
}
