package chunk

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// copyMissingChunks copies the missing chunks of m from one store to another, and returns the
// indexes of the chunks that it wrote.
func copyMissingChunks(t testing.TB, to, from *Store, m *Manifest) (written []int) {
	t.Helper()
	a, err := from.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := to.OpenForWrite(context.Background(), m)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range b.MissingChunks() {
		for i := r.From; i < r.To; i++ {
			raw, err := a.ReadChunk(i, nil)
			if err == nil {
				err = b.WriteChunk(i, raw)
			}
			if err != nil {
				t.Fatal(err)
			}
			written = append(written, i)
		}
	}
	if err := b.Close(); err != nil || !to.Has(m.Digest()) {
		t.Fatalf("Close() after copying all chunks returned %v, want complete content in the store", err)
	}
	return written
}

func flipBitInFile(t *testing.T, path string, at int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var b [1]byte
	if _, err := f.ReadAt(b[:], at); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 4
	if _, err := f.WriteAt(b[:], at); err != nil {
		t.Fatal(err)
	}
}

// TestCorruptFilesAreDetectedAndRefetched damages a store's files right after they were verified.
// Reading and staging must still fail and leave nothing behind, and a fetch must transfer only the
// damaged chunks.
func TestCorruptFilesAreDetectedAndRefetched(t *testing.T) {
	ctx := context.Background()
	good := newStore(t, t.TempDir())
	m := addFiles(t, good, "s", map[string][]byte{"a": randomBytes(1, 3<<20), "b": []byte("b"), "c": nil})
	const a, b, c = 1, 2, 3 // the files' indexes in the manifest
	for _, damage := range []struct {
		name string
		do   func(dir string)
		lost int
	}{
		{"a bit", func(dir string) { flipBitInFile(t, filepath.Join(dir, dataFileName(a)), 1<<20+5) }, 1},
		{"cut", func(dir string) { _ = os.Truncate(filepath.Join(dir, dataFileName(a)), 2<<20) }, 1},
		{"longer", func(dir string) { _ = os.Truncate(filepath.Join(dir, dataFileName(b)), 2) }, 0},
		{"gone", func(dir string) { _ = os.Remove(filepath.Join(dir, dataFileName(b))) }, 1},
		{"everything gone", func(dir string) { _ = os.RemoveAll(dir) }, 4},
		{"an empty file gone", func(dir string) { _ = os.Remove(filepath.Join(dir, dataFileName(c))) }, 0},
	} {
		s := newStore(t, t.TempDir())
		copyMissingChunks(t, s, good, m)
		dst := filepath.Join(t.TempDir(), "resume")
		if _, err := stageContent(ctx, s, m.Digest(), dst, ReadWrite); err != nil {
			t.Fatal(err)
		}
		damage.do(s.contentDir(m.Digest(), true))
		if _, err := stageContent(ctx, s, m.Digest(), dst, ReadWrite); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: Stage() of corrupt content returned %v, want ErrCorrupt", damage.name, err)
		}
		if written := copyMissingChunks(t, s, good, m); len(written) != damage.lost {
			t.Errorf("%s: the repair fetched chunks %v, want %d chunks", damage.name, written, damage.lost)
		}
		if _, err := stageContent(ctx, s, m.Digest(), dst, ReadWrite); err != nil {
			t.Errorf("%s: Stage() after the repair failed: %v", damage.name, err)
		}
	}
}

func TestReadChunkRejectsHashMismatch(t *testing.T) {
	s := newStore(t, t.TempDir())
	m := addFiles(t, s, "s", map[string][]byte{"a": randomBytes(1, 3<<20)})
	flipBitInFile(t, filepath.Join(s.contentDir(m.Digest(), true), "1"), 2<<20)
	c, err := s.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range 3 {
		if raw, err := c.ReadChunk(i, nil); errors.Is(err, ErrCorrupt) != (i == 2) || (raw == nil) != (i == 2) {
			t.Errorf("ReadChunk(%d) returned %d bytes and error %v, want ErrCorrupt and no data only for chunk 2", i, len(raw), err)
		}
	}
	if _, err := c.ReadChunk(2, nil); !errors.Is(err, ErrNotFound) || c.IsComplete() || s.Has(m.Digest()) || len(c.MissingChunks()) != 1 {
		t.Errorf("a second ReadChunk(2) returned %v with missing chunks %v, want ErrNotFound and only chunk 2 missing", err, c.MissingChunks())
	}
	if err := c.WriteChunk(2, make([]byte, 1<<20)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("WriteChunk() with wrong data returned %v, want ErrCorrupt", err)
	}
}

// TestChunksThatKernelFailedToWriteCountAsMissing checks that chunks that the kernel failed to
// write to disk count as missing, even though they are still readable from the page cache.
func TestChunksThatKernelFailedToWriteCountAsMissing(t *testing.T) {
	destStore := newStore(t, t.TempDir())
	sourceStore := newStore(t, t.TempDir())
	m := addFiles(t, sourceStore, "s", map[string][]byte{"a": randomBytes(1, 3<<20), "b": randomBytes(2, 2<<20)})
	from, err := sourceStore.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	c, err := destStore.OpenForWrite(context.Background(), m)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range []int{0, 1, 3} {
		raw, err := from.ReadChunk(i, nil)
		if err == nil {
			err = c.WriteChunk(i, raw)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := c.resetFiles(map[int]bool{1: true}); err != nil {
		t.Fatal(err)
	}
	if left := c.MissingChunks(); !slices.Equal(left, []Range{{0, 3}, {4, 5}}) {
		t.Errorf("MissingChunks() after a failed writeback = %v, want the ranges 0-3 and 4-5", left)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if written := copyMissingChunks(t, destStore, sourceStore, m); len(written) != 4 {
		t.Errorf("the fetch copied chunks %v, want 4 chunks", written)
	}
}

func TestStoreReadsOlderFormatVersions(t *testing.T) {
	big, small := randomBytes(1, 2<<20+1), []byte("small")
	first := fmt.Appendf(nil, "llmos-checkpoint 1\nd 755 \"s-1\"\nf 640 %d %x \"s-1/big\"\nf 644 5 %x \"s-1/small\"\n", len(big), sha256.Sum256(big), sha256.Sum256(small))
	second := fmt.Appendf(nil, "llmos-content 2 4\nd 755 \"s-1\"\nf 640 0:%d \"s-1/big\"\nf 644 0:5 \"s-1/small\"\n", len(big))
	for _, piece := range [][]byte{big[:1<<20], big[1<<20 : 2<<20], big[2<<20:], small} {
		sum := sha256.Sum256(piece)
		second = append(second, sum[:]...)
	}
	for _, version := range []struct {
		name     string
		manifest []byte
		harmed   int // number of chunks that one flipped bit invalidates
	}{{"first", first, 3}, {"second", second, 1}} {
		t.Run(version.name, func(t *testing.T) { checkReadsOlderFormat(t, version.manifest, version.harmed, big, small) })
	}
}

func checkReadsOlderFormat(t *testing.T, manifest []byte, wantRefetched int, big, small []byte) {
	ctx := context.Background()
	dir := t.TempDir()
	d := Digest(sha256.Sum256(manifest))
	object := filepath.Join(dir, "objects", d.String())
	if err := os.MkdirAll(object, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{"manifest": manifest, "1": big, "2": small} {
		if err := os.WriteFile(filepath.Join(object, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s, destStore := newStore(t, dir), newStore(t, t.TempDir())
	m, err := s.Manifest(d)
	if err != nil || !s.Has(d) {
		t.Fatal(err)
	}
	if written := copyMissingChunks(t, destStore, s, m); len(written) != 4 {
		t.Errorf("the fetch copied chunks %v, want 4 chunks", written)
	}
	path, err := stageContent(ctx, destStore, d, filepath.Join(t.TempDir(), "resume"), ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "big")); err != nil || !bytes.Equal(got, big) {
		t.Errorf("the staged file has %d bytes (error %v), want the original content", len(got), err)
	}
	flipBitInFile(t, filepath.Join(object, "1"), 5)
	if _, err := stageContent(ctx, s, d, filepath.Join(t.TempDir(), "resume"), ReadWrite); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Stage() with a flipped bit returned %v, want ErrCorrupt", err)
	}
	if written := copyMissingChunks(t, s, destStore, m); len(written) != wantRefetched {
		t.Errorf("the repair fetched chunks %v, want %d chunks", written, wantRefetched)
	}
}
