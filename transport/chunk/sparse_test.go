package chunk

import (
	"os"
	"path/filepath"
	"testing"
)

// createSparseTree creates a directory with a 1 GiB sparse file that has three bytes of data, and a
// small file without holes.
func createSparseTree(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	writeTestFile(t, filepath.Join(dir, "data", "full"), make([]byte, 1000), 0o644)
	f, err := os.Create(filepath.Join(dir, "data", "sparse"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte("end"), 1<<30-3); err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte("mid"), 500<<20); err != nil {
		t.Fatal(err)
	}
	return dir
}

// checkCopyIsIntactAndSparse checks that a copy of the sparse file has the right data and is still sparse.
func checkCopyIsIntactAndSparse(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() != 1<<30 || allocatedBytes(info) > 4<<20 {
		t.Errorf("%s has size %d and uses %d bytes on disk (error %v), want 1 GiB using at most 4 MiB", path, info.Size(), allocatedBytes(info), err)
	}
	for at, want := range map[int64]string{500 << 20: "mid", 1<<30 - 3: "end", 100 << 20: "\x00\x00\x00"} {
		got := make([]byte, 3)
		if _, err := f.ReadAt(got, at); err != nil || string(got) != want {
			t.Errorf("%s contains %q at offset %d (error %v), want %q", path, got, at, err, want)
		}
	}
}

func TestSparseFileStaysSparseAndHolesAreNotSent(t *testing.T) {
	dir := createSparseTree(t)
	sourceStore, destStore := newTempStore(t), newTempStore(t)
	m, err := sourceStore.Add(t.Context(), Source{Root: mustOpenRoot(t, dir), Path: "data", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	list, err := ListTree(t.Context(), filepath.Join(dir, "data"), "data", nil)
	if err != nil {
		t.Fatal(err)
	}
	outside, err := HashListing(t.Context(), list, nil)
	if err != nil || outside.Manifest().Digest() != m.Digest() {
		t.Fatalf("HashListing() returned error %v or another digest, want the digest from Add()", err)
	}
	c, err := destStore.OpenForWrite(t.Context(), m)
	if err != nil {
		t.Fatal(err)
	}
	sent := 0
	for _, r := range c.MissingChunks() {
		for i := r.From; i < r.To; i++ {
			raw, err := outside.ReadChunk(i, nil)
			if err == nil {
				err = c.WriteChunk(i, raw)
			}
			if err != nil {
				t.Fatal(err)
			}
			sent++
		}
	}
	if err := c.Close(); err != nil || sent != 3 {
		t.Errorf("the transfer sent %d chunks and Close() returned %v, want 3 chunks and no error", sent, err)
	}
	for name, s := range map[string]*Store{"near": sourceStore, "far": destStore} {
		dst := filepath.Join(t.TempDir(), name)
		if _, err := s.Stage(t.Context(), m.Digest(), dst, -1, -1, ReadWrite); err != nil {
			t.Fatal(err)
		}
		checkCopyIsIntactAndSparse(t, filepath.Join(dst, "data", "sparse"))
		if err := s.MoveOut(m.Digest(), dst+"-moved"); err != nil {
			t.Fatal(err)
		}
		checkCopyIsIntactAndSparse(t, filepath.Join(dst+"-moved", "data", "sparse"))
	}
}
