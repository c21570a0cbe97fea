package chunk

import (
	"os"
	"path/filepath"
	"testing"
)

// sparse creates a directory with a 1 GiB sparse file that has three bytes of data, and a small
// file without holes.
func sparse(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	put(t, filepath.Join(dir, "data", "full"), make([]byte, 1000), 0o644)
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

// hollow checks that a copy of the sparse file has the right data and is still sparse.
func hollow(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() != 1<<30 || allocatedBytes(info) > 4<<20 {
		t.Errorf("%s has %d bytes, and takes %d: %v", path, info.Size(), allocatedBytes(info), err)
	}
	for at, want := range map[int64]string{500 << 20: "mid", 1<<30 - 3: "end", 100 << 20: "\x00\x00\x00"} {
		got := make([]byte, 3)
		if _, err := f.ReadAt(got, at); err != nil || string(got) != want {
			t.Errorf("%s has %q at %d: %v", path, got, at, err)
		}
	}
}

func TestSparseFileStaysSparseAndHolesAreNotSent(t *testing.T) {
	dir := sparse(t)
	near, far := openedStore(t), openedStore(t)
	m, err := near.Add(t.Context(), Source{Root: rootOf(t, dir), Path: "data", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	list, err := ListTree(t.Context(), filepath.Join(dir, "data"), "data", nil)
	if err != nil {
		t.Fatal(err)
	}
	outside, err := HashListing(t.Context(), list, nil)
	if err != nil || outside.Manifest().Digest() != m.Digest() {
		t.Fatal("described, it is something else:", err)
	}
	c, err := far.OpenForWrite(t.Context(), m)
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
		t.Errorf("%d chunks were sent: %v", sent, err)
	}
	for name, s := range map[string]*Store{"near": near, "far": far} {
		dst := filepath.Join(t.TempDir(), name)
		if _, err := s.Stage(t.Context(), m.Digest(), dst, -1, -1, ReadWrite); err != nil {
			t.Fatal(err)
		}
		hollow(t, filepath.Join(dst, "data", "sparse"))
		if err := s.MoveOut(m.Digest(), dst+"-moved"); err != nil {
			t.Fatal(err)
		}
		hollow(t, filepath.Join(dst+"-moved", "data", "sparse"))
	}
}
