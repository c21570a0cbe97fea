package chunk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

const testSeries = "policy"

// updateTest sends versions of a file to a store, as a replica's node receives them.
type updateTest struct {
	*testing.T
	source, store *Store
}

// stagedVersion is a version that a task can read at path.
type stagedVersion struct {
	digest  Digest
	path    string
	release func()
}

func newUpdateTest(t *testing.T) *updateTest {
	return &updateTest{T: t, source: newStore(t, t.TempDir()), store: newStore(t, t.TempDir())}
}

func (t *updateTest) must(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (t *updateTest) receive(data []byte) stagedVersion {
	t.Helper()
	m := addFiles(t, t.source, "weights", map[string][]byte{"model": data})
	v := stagedVersion{digest: m.Digest(), release: t.store.BeginUpdate(m.Digest(), testSeries)}
	c, err := t.store.OpenFilesForWrite(t.Context(), m, nil)
	t.must(err)
	for i := range m.NumChunks() {
		k := m.Chunk(i)
		t.must(c.WriteChunk(i, data[k.Offset:][:k.Size]))
	}
	t.must(c.Close())
	v.path = t.stage(v.digest, testSeries)
	if got, err := os.ReadFile(v.path); !bytes.Equal(got, data) {
		t.Fatalf("the staged file differs from the source (error: %v)", err)
	}
	return v
}

func (t *updateTest) stage(d Digest, series string) string {
	t.Helper()
	dir, err := stageFiles(t.Context(), t.store, d, filepath.Join(t.TempDir(), "staged"),
		StageOptions{UID: -1, Access: Protected, Series: series})
	t.must(err)
	return filepath.Join(dir, "model")
}

func (t *updateTest) dataFile(d Digest) string {
	return filepath.Join(t.store.contentDir(d, t.store.Has(d)), dataFileName(1))
}

func TestUpdateIsCompleteOnlyAfterSync(test *testing.T) {
	t := newUpdateTest(test)
	v := t.receive(randomBytes(1, 3<<20))
	defer v.release()
	if t.store.Has(v.digest) {
		t.Error("Has() = true before Sync, want false")
	}
	t.must(t.store.Sync(t.Context(), v.digest))
	if !t.store.Has(v.digest) {
		t.Error("Has() = false after Sync, want true")
	}
}

func TestRestartedStoreKeepsOnlyIntactChunksOfUpdate(test *testing.T) {
	for _, isIntact := range []bool{true, false} {
		t := newUpdateTest(test)
		v := t.receive(randomBytes(1, 3<<20))
		if !isIntact { // a power cut has left bytes of the retired version
			t.must(os.Chmod(t.dataFile(v.digest), filePerm))
			flipBitInFile(test, t.dataFile(v.digest), 1<<20)
		}
		restarted := newStore(t, t.store.dir)
		t.must(restarted.Sync(t.Context(), v.digest))
		_, err := stageContent(t.Context(), restarted, v.digest, filepath.Join(t.TempDir(), "staged"), Protected)
		if restarted.Has(v.digest) != isIntact || (err == nil) != isIntact {
			t.Errorf("intact = %t: Has() = %t, and Stage() = %v", isIntact, restarted.Has(v.digest), err)
		}
	}
}

func TestUpdateOverwritesOnlyUnusedFiles(test *testing.T) {
	const size = 3 << 20
	for _, use := range []string{"unused", "open", "mapped", "linked", "pinned", "other reader", "hole"} {
		test.Run(use, func(test *testing.T) {
			t := newUpdateTest(test)
			old := t.receive(randomBytes(1, size))
			old.release()
			t.must(os.Remove(old.path))
			path := t.dataFile(old.digest)
			// The descriptor keeps the inode's number from being reused, and does not count as an open file.
			inode, err := os.OpenFile(path, unix.O_PATH, 0)
			t.must(err)
			defer inode.Close()
			next := randomBytes(2, size)
			switch use {
			case "open", "mapped":
				f, err := os.Open(path)
				t.must(err)
				defer f.Close()
				if use == "mapped" {
					mapped, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_PRIVATE)
					t.must(err)
					defer func() { t.must(unix.Munmap(mapped)) }()
					t.must(f.Close())
				}
			case "linked":
				t.must(os.Link(path, old.path))
			case "pinned":
				t.must(t.store.Pin(old.digest))
			case "other reader":
				other := t.stage(old.digest, "")
				if info, err := os.Stat(other); err != nil || !HasOtherLinks(info) {
					t.Skip("tasks get copies instead of links")
				}
				t.must(os.Remove(other))
			case "hole":
				clear(next[MaxSize : 2*MaxSize])
			}
			t.store.RemoveIfUnpinned(old.digest)
			v := t.receive(next)
			v.release()
			before, err := inode.Stat()
			t.must(err)
			after, err := os.Stat(t.dataFile(v.digest))
			t.must(err)
			if got, want := os.SameFile(before, after), use == "unused"; got != want {
				t.Errorf("the new version reuses the file: %t, want %t", got, want)
			}
		})
	}
}

func TestRetiredVersionExpires(test *testing.T) {
	t := newUpdateTest(test)
	older := t.receive(randomBytes(1, 3<<20))
	older.release()
	t.store.RemoveIfUnpinned(older.digest)
	v := t.receive(randomBytes(2, 2<<20))
	v.release()
	t.store.RemoveIfUnpinned(v.digest)
	if t.store.Has(older.digest) {
		t.Error("the store has two retired versions, want one")
	}
	o := t.store.objects[v.digest]
	o.retiredAt = o.retiredAt.Add(-2 * retiredRetention)
	t.store.EvictIfDiskLow()
	if t.store.Has(v.digest) {
		t.Error("Has() = true after the retention period, want false")
	}
}
