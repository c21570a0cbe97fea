package chunk

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// libraryFile is the manifest entry of the file that the tests damage.
const libraryFile = 1

// snapshotTest uploads versions of a project to a node.
type snapshotTest struct {
	*testing.T
	client, node *Store
	library      []byte
}

func newSnapshotTest(t *testing.T, library []byte) *snapshotTest {
	return &snapshotTest{T: t, client: newStore(t, t.TempDir()), node: newStore(t, t.TempDir()), library: library}
}

func (t *snapshotTest) upload(edit string) (m *Manifest, sentChunks int) {
	t.Helper()
	m = addFiles(t, t.client, SnapshotName, map[string][]byte{"library": t.library, "main": []byte(edit), "other": []byte("other")})
	return m, len(copyMissingChunks(t, t.node, t.client, m))
}

func TestLinkingASharedFileDoesNotCountAsVerification(test *testing.T) {
	t := newSnapshotTest(test, randomBytes(1, 1000))
	first, _ := t.upload("first")
	corruptChunksSilently(test, t.node, first, libraryFile, 0)
	requestedAt := time.Now()
	second, _ := t.upload("second")
	// Staging makes this check before it links large content that the task has waited for.
	if err := t.node.verifyContent(t.Context(), second.Digest(), requestedAt); !errors.Is(err, ErrCorrupt) {
		t.Errorf("verifyContent() = %v, want ErrCorrupt", err)
	}
}

func TestUploadReplacesADamagedSharedFile(test *testing.T) {
	for _, sign := range []string{"modified", "truncated", "restarted", "expired", "found in another snapshot"} {
		test.Run(sign, func(test *testing.T) {
			// The damage is in an all-zero chunk, which no upload sends.
			t := newSnapshotTest(test, append(make([]byte, MaxSize), "library"...))
			first, _ := t.upload("first")
			second, _ := t.upload("second")
			corruptChunksSilently(test, t.node, second, libraryFile, 0)
			path := filepath.Join(t.node.contentDir(second.Digest(), true), dataFileName(libraryFile))
			var err error
			switch sign {
			case "modified":
				err = os.Chtimes(path, time.Time{}, time.Unix(1e9, 0))
			case "truncated":
				err = os.Truncate(path, 100)
			case "restarted":
				t.node = newStore(t, t.node.dir)
			case "expired":
				for _, o := range t.node.objects {
					o.verifications[libraryFile].verifiedAt = time.Now().Add(-time.Hour)
				}
			case "found in another snapshot":
				_ = t.node.Verify(t.Context(), first.Digest())
			}
			if err != nil {
				t.Fatal(err)
			}
			third, sent := t.upload("third")
			if sent > 2 {
				t.Errorf("the upload sent %d chunks, want at most the edit and the damaged file", sent)
			}
			if _, err := stageContent(t.Context(), t.node, third.Digest(), filepath.Join(t.TempDir(), "task"), ReadWrite); err != nil {
				t.Fatal(err)
			}
		})
	}
}
