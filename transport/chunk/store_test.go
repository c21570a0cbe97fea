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

// randomBytes returns n pseudorandom bytes that are determined by seed.
func randomBytes(seed uint64, n int) []byte {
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
	files := map[string][]byte{"model.bin": randomBytes(1, 5<<20+77), "opt/state": randomBytes(2, 3<<20), "opt/empty": nil, "small": []byte("x")}
	sourceStore, destStore := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, sourceStore, "step-5", files)
	from, err := sourceStore.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	decoded, err := DecodeManifest(m.Digest(), from.Manifest().Encode())
	if err != nil {
		t.Fatal(err)
	}
	to, err := destStore.OpenForWrite(ctx, decoded)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range rand.Perm(m.NumChunks()) {
		raw, err := from.ReadChunk(i, nil)
		if err != nil {
			t.Fatal(err)
		}
		if destStore.Has(m.Digest()) {
			t.Fatal("Has() = true before all chunks were written, want false")
		}
		if err := to.WriteChunk(i, raw); err != nil {
			t.Fatal(err)
		}
	}
	if !to.IsComplete() || !destStore.Has(m.Digest()) || to.MissingChunks() != nil {
		t.Fatal("the content is incomplete after writing every chunk, want it complete")
	}
	if err := to.Close(); err != nil {
		t.Fatal(err)
	}
	path, err := destStore.Stage(ctx, m.Digest(), filepath.Join(t.TempDir(), "resume"), -1, -1, ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(path, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the staged file %s has %d bytes, want the original %d bytes (error %v)", name, len(got), len(want), err)
		}
	}
}
