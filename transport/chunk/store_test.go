package chunk

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func newStore(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := OpenStore(dir, Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// noise returns n pseudorandom bytes that are determined by seed.
func noise(seed uint64, n int) []byte {
	out := make([]byte, n)
	r := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	_, _ = r.Read(out)
	return out
}

// addFiles adds a directory with the given name and files to the store.
func addFiles(t testing.TB, s *Store, name string, files map[string][]byte) *Manifest {
	t.Helper()
	dir := t.TempDir()
	for path, data := range files {
		full := filepath.Join(dir, name, path)
		if err := os.MkdirAll(filepath.Dir(full), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(full, data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	m, err := s.Add(context.Background(), Source{Root: root, Path: name, OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// TestContentRoundTripsWithChunksOutOfOrder adds content, copies its chunks to a second store out
// of order, and stages the content from that store.
func TestContentRoundTripsWithChunksOutOfOrder(t *testing.T) {
	ctx := context.Background()
	files := map[string][]byte{"model.bin": noise(1, 5<<20+77), "opt/state": noise(2, 3<<20), "opt/empty": nil, "small": []byte("x")}
	near, far := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, near, "step-5", files)
	from, err := near.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	decoded, err := DecodeManifest(m.Digest(), from.Manifest().Encode())
	if err != nil {
		t.Fatal(err)
	}
	to, err := far.OpenForWrite(ctx, decoded)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range rand.Perm(m.NumChunks()) {
		raw, err := from.ReadChunk(i, nil)
		if err != nil {
			t.Fatal(err)
		}
		if far.Has(m.Digest()) {
			t.Fatal("whole too early")
		}
		if err := to.WriteChunk(i, raw); err != nil {
			t.Fatal(err)
		}
	}
	if !to.IsComplete() || !far.Has(m.Digest()) || to.MissingChunks() != nil {
		t.Fatal("it is not whole")
	}
	if err := to.Close(); err != nil {
		t.Fatal(err)
	}
	path, err := far.Stage(ctx, m.Digest(), filepath.Join(t.TempDir(), "resume"), -1, -1, ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(path, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s came back with %d bytes of %d: %v", name, len(got), len(want), err)
		}
	}
}
