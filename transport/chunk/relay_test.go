package chunk

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// TestContentIsReadableDuringConcurrentFetch has three goroutines fetch the same content while
// others read its chunks as they arrive. Other content is added, staged and evicted at the same
// time.
func TestContentIsReadableDuringConcurrentFetch(t *testing.T) {
	ctx := context.Background()
	sourceStore, destStore := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, sourceStore, "s", map[string][]byte{"a": randomBytes(1, 20<<20+5), "b": randomBytes(2, 9<<20), "c": []byte("c")})
	other := addFiles(t, sourceStore, "o", map[string][]byte{"o": randomBytes(3, 1<<20)})
	destStore.Bytes = m.TotalSize() + 3*other.TotalSize()
	from, err := sourceStore.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	var work sync.WaitGroup
	check := func(err error) {
		if err != nil {
			t.Error(err)
		}
	}
	begun := make(chan struct{})
	var once sync.Once
	for range 3 {
		work.Go(func() {
			c, err := destStore.OpenForWrite(ctx, m)
			if err != nil {
				t.Error(err)
				return
			}
			once.Do(func() {
				check(destStore.Pin(m.Digest()))
				close(begun)
			})
			for _, i := range rand.Perm(m.NumChunks()) {
				if raw, err := from.ReadChunk(i, nil); err == nil {
					check(c.WriteChunk(i, raw))
				}
			}
			check(c.Close())
		})
	}
	for range 2 {
		work.Go(func() {
			<-begun
			c, err := destStore.Open(m.Digest())
			if err != nil {
				t.Error(err)
				return
			}
			seen, buf := map[int]bool{}, make([]byte, MaxSize)
			for {
				more := c.NextArrival()
				for i := range m.NumChunks() {
					if seen[i] || !c.HasChunk(i) {
						continue
					}
					_, err := c.ReadChunk(i, buf)
					check(err)
					seen[i] = true
				}
				if more == nil {
					break
				}
				<-more
			}
			if len(seen) != m.NumChunks() {
				t.Errorf("the concurrent reader saw %d chunks, want all %d", len(seen), m.NumChunks())
			}
			check(c.Close())
		})
	}
	work.Go(func() {
		for i := range 6 {
			dir := t.TempDir()
			check(os.WriteFile(filepath.Join(dir, "x"), randomBytes(uint64(10+i), 1<<20), 0o644))
			root, err := os.OpenRoot(dir)
			check(err)
			added, err := addPath(ctx, destStore, root, "x")
			check(err)
			check(root.Close())
			if err == nil {
				_, err = stageContent(ctx, destStore, added.Digest(), filepath.Join(dir, "staged"), ReadWrite)
				check(err)
				destStore.Unpin(added.Digest())
			}
		}
	})
	work.Wait()
	if !destStore.Has(m.Digest()) {
		t.Error("Has() = false after the concurrent fetches, want true")
	}
}

// TestFetchDeduplicatesChunksAndFiles checks that chunks that the store already has in other
// content are not fetched, and that identical files are stored on disk once.
func TestFetchDeduplicatesChunksAndFiles(t *testing.T) {
	sourceStore, destStore := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	same, half := randomBytes(1, 3<<20), randomBytes(2, 4<<20)
	before := addFiles(t, sourceStore, "step-1", map[string][]byte{"same": same, "half": half, "zeros": make([]byte, 4<<20)})
	changed := append(bytes.Clone(half[:2<<20]), randomBytes(3, 2<<20)...)
	after := addFiles(t, sourceStore, "step-2", map[string][]byte{"same": same, "half": changed, "zeros": make([]byte, 5<<20)})
	copyMissingChunks(t, destStore, sourceStore, before)
	if written := copyMissingChunks(t, destStore, sourceStore, after); len(written) != 2 {
		t.Errorf("the fetch copied chunks %v, want only the 2 chunks that the store lacks", written)
	}
	stat := func(m *Manifest, file string) os.FileInfo {
		for i, e := range m.Entries {
			if e.Path == m.Name()+"/"+file {
				info, err := os.Stat(filepath.Join(destStore.contentDir(m.Digest(), true), dataFileName(i)))
				if err != nil {
					t.Fatal(err)
				}
				return info
			}
		}
		panic(file)
	}
	if !os.SameFile(stat(before, "same"), stat(after, "same")) || os.SameFile(stat(before, "half"), stat(after, "half")) {
		t.Error("the store shares the wrong files, want one copy of identical files and separate copies of different files")
	}
	destStore.RemoveIfUnpinned(before.Digest())
	path, err := stageContent(context.Background(), destStore, after.Digest(), filepath.Join(t.TempDir(), "resume"), ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "half")); err != nil || !bytes.Equal(got, changed) {
		t.Errorf("the staged file has %d bytes (error %v), want the changed content", len(got), err)
	}
}
