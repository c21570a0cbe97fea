package chunk

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func beginUpload(t *testing.T, s *Store, m *Manifest, by Uploader, want ...Range) *Upload {
	t.Helper()
	u, err := s.BeginUpload(t.Context(), m, by)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { u.Close() })
	if got := u.WantedChunks(); !slices.Equal(got, want) {
		t.Fatalf("WantedChunks() = %v for uploader %q, want %v", got, by.ID, want)
	}
	return u
}

func TestUploaderMustSendEveryChunkEvenIfContentIsStored(t *testing.T) {
	dir, data, rita := t.TempDir(), randomBytes(1, 3*MaxSize), Uploader{ID: "rita"}
	s := newStore(t, dir)
	m := addFiles(t, s, "model", map[string][]byte{"a": data, "zeros": make([]byte, MaxSize)})
	u := beginUpload(t, s, m, rita, Range{0, 3})
	if err := u.WriteChunk(1, data[:MaxSize]); !errors.Is(err, ErrCorrupt) {
		t.Errorf("WriteChunk() with wrong data for a stored chunk returned %v, want ErrCorrupt", err)
	}
	if err := u.WriteChunk(0, data[:MaxSize]); err != nil {
		t.Fatal(err)
	}
	if err := u.Commit(); !errors.Is(err, ErrUploadIncomplete) || s.HasProof(m.Digest(), "rita") {
		t.Errorf("Commit() after one of three chunks returned %v, want ErrUploadIncomplete and no proof", err)
	}
	u.Close()

	s = newStore(t, dir) // the progress survives a restart, but only for the same uploader
	beginUpload(t, s, m, Uploader{ID: "ralf"}, Range{0, 3})
	u = beginUpload(t, s, m, rita, Range{1, 3})
	if err := errors.Join(u.WriteChunk(1, data[MaxSize:2*MaxSize]), u.WriteChunk(2, data[2*MaxSize:]), u.Commit()); err != nil {
		t.Fatal(err)
	}
	if !s.HasProof(m.Digest(), "rita") || s.HasProof(m.Digest(), "ralf") {
		t.Error("HasProof() is wrong after the upload, want true for rita and false for ralf")
	}
	beginUpload(t, s, m, rita)

	old := time.Now().Add(-ProofLifetime)
	if err := os.Chtimes(filepath.Join(s.contentDir(m.Digest(), true), uploadRecordName(proofPrefix, "rita")), old, old); err != nil {
		t.Fatal(err)
	}
	if s.HasProof(m.Digest(), "rita") {
		t.Error("HasProof() = true after ProofLifetime, want false")
	}
	beginUpload(t, s, m, rita, Range{0, 3})
}

func TestUploadSkipsOnlyChunksReadableByUploader(t *testing.T) {
	s, own, secret := newStore(t, t.TempDir()), randomBytes(1, MaxSize), randomBytes(2, MaxSize)
	readable := addFiles(t, s, "own", map[string][]byte{"a": own})
	addFiles(t, s, "secret", map[string][]byte{"a": secret})
	m := addFiles(t, newStore(t, t.TempDir()), "mix", map[string][]byte{"a": own, "b": secret})
	u := beginUpload(t, s, m, Uploader{ID: "rita", Readable: map[Digest]bool{readable.Digest(): true}}, Range{1, 2})
	if err := u.Commit(); !errors.Is(err, ErrUploadIncomplete) {
		t.Errorf("Commit() without the unreadable chunk returned %v, want ErrUploadIncomplete", err)
	}
	beginUpload(t, s, m, Uploader{ID: "rita"}, Range{0, 2}) // User rita has lost access to the stored chunks.
	beginUpload(t, s, m, Uploader{ID: "nina", ReadsAll: true})
}

func TestUploadRejectsManifestWithoutChunkHashes(t *testing.T) {
	text := fmt.Appendf(nil, "%sf 644 1 %x \"a\"\n", manifestHeaderV1, sha256.Sum256([]byte("x")))
	m, err := DecodeManifest(sha256.Sum256(text), text)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := newStore(t, t.TempDir()).BeginUpload(t.Context(), m, Uploader{ID: "rita"}); !errors.Is(err, ErrUnsupportedSource) {
		t.Errorf("BeginUpload() of a manifest without chunk hashes returned %v, want ErrUnsupportedSource", err)
	}
}

func TestNumberOfRememberedUploadsIsBounded(t *testing.T) {
	s := newStore(t, t.TempDir())
	d := addFiles(t, s, "model", map[string][]byte{"a": []byte("x")}).Digest()
	for i := range maxUploadRecords + 5 {
		if err := s.RecordProof(d, fmt.Sprint(i)); err != nil || !s.HasProof(d, fmt.Sprint(i)) {
			t.Fatalf("RecordProof(%d) returned %v, want the proof recorded", i, err)
		}
	}
	if files, _ := filepath.Glob(filepath.Join(s.contentDir(d, true), uploadRecordPrefix+"*")); len(files) != maxUploadRecords {
		t.Errorf("the store keeps %d upload records, want %d", len(files), maxUploadRecords)
	}
}
