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
	near, far := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, near, "s", map[string][]byte{"a": noise(1, 20<<20+5), "b": noise(2, 9<<20), "c": []byte("c")})
	other := addFiles(t, near, "o", map[string][]byte{"o": noise(3, 1<<20)})
	far.Bytes = m.TotalSize() + 3*other.TotalSize()
	from, err := near.Open(m.Digest())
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
			c, err := far.OpenForWrite(ctx, m)
			if err != nil {
				t.Error(err)
				return
			}
			once.Do(func() {
				check(far.Pin(m.Digest()))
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
			c, err := far.Open(m.Digest())
			if err != nil {
				t.Error(err)
				return
			}
			seen, buf := map[int32]bool{}, make([]byte, MaxSize)
			for next := 0; ; {
				news, more := c.ArrivedSince(next)
				next += len(news)
				for _, i := range news {
					_, err := c.ReadChunk(int(i), buf)
					check(err)
					seen[i] = true
				}
				if more == nil {
					break
				}
				<-more
			}
			if len(seen) != m.NumChunks() {
				t.Errorf("%d of %d chunks arrived", len(seen), m.NumChunks())
			}
			check(c.Close())
		})
	}
	work.Go(func() {
		for i := range 6 {
			dir := t.TempDir()
			check(os.WriteFile(filepath.Join(dir, "x"), noise(uint64(10+i), 1<<20), 0o644))
			root, err := os.OpenRoot(dir)
			check(err)
			added, err := far.Add(ctx, Source{Root: root, Path: "x", OwnerUID: -1})
			check(err)
			check(root.Close())
			if err == nil {
				_, err = far.Stage(ctx, added.Digest(), filepath.Join(dir, "staged"), -1, -1, ReadWrite)
				check(err)
				far.Unpin(added.Digest())
			}
		}
	})
	work.Wait()
	if !far.Has(m.Digest()) {
		t.Error("it is not whole")
	}
}

// TestFetchDeduplicatesChunksAndFiles checks that chunks that the store already has in other
// content are not fetched, and that identical files are stored on disk once.
func TestFetchDeduplicatesChunksAndFiles(t *testing.T) {
	near, far := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	same, half := noise(1, 3<<20), noise(2, 4<<20)
	before := addFiles(t, near, "step-1", map[string][]byte{"same": same, "half": half, "zeros": make([]byte, 4<<20)})
	changed := append(bytes.Clone(half[:2<<20]), noise(3, 2<<20)...)
	after := addFiles(t, near, "step-2", map[string][]byte{"same": same, "half": changed, "zeros": make([]byte, 5<<20)})
	fetch(t, far, near, before)
	if written := fetch(t, far, near, after); len(written) != 2 {
		t.Errorf("chunks %v were fetched", written)
	}
	stat := func(m *Manifest, file string) os.FileInfo {
		for i, e := range m.Entries {
			if e.Path == m.Name()+"/"+file {
				info, err := os.Stat(filepath.Join(far.contentDir(m.Digest(), true), dataFileName(i)))
				if err != nil {
					t.Fatal(err)
				}
				return info
			}
		}
		panic(file)
	}
	if !os.SameFile(stat(before, "same"), stat(after, "same")) || os.SameFile(stat(before, "half"), stat(after, "half")) {
		t.Error("equal files lie there twice, or others are one")
	}
	far.RemoveIfUnpinned(before.Digest())
	path, err := far.Stage(context.Background(), after.Digest(), filepath.Join(t.TempDir(), "resume"), -1, -1, ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "half")); err != nil || !bytes.Equal(got, changed) {
		t.Errorf("it came back with %d bytes: %v", len(got), err)
	}
}
