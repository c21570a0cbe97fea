package chunk

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// earlySave is a tree whose files the source has offered.
type earlySave struct {
	data     [][]byte
	offered  []Digest
	releases []func()
	version  *Manifest // nil if the save has failed
}

// save stores two large weights files, a small file and a large file that is not selected.
func (t *updateTest) save(seed uint64, failure error) *earlySave {
	t.Helper()
	s := &earlySave{}
	dir := t.TempDir()
	root, err := os.OpenRoot(dir)
	t.must(err)
	defer root.Close()
	src := TreeSource{Root: root, OwnerUID: -1, Verify: func() error { return failure }}
	for i, size := range []int{minParallelFileBytes, minParallelFileBytes, 100, minParallelFileBytes} {
		name := fmt.Sprint("file", i)
		s.data = append(s.data, randomBytes(10*seed+uint64(i), size))
		t.must(root.WriteFile(name, s.data[i], 0o644))
		src.Files = append(src.Files, TreeFile{Path: name, SourcePath: name, Mode: 0o644, Size: int64(size)})
	}
	selectFiles := func(m *Manifest) (pieces []Piece) {
		for i := range 3 {
			pieces = append(pieces, Piece{Path: fmt.Sprint("weights/file", i), Mode: 0o644, From: m, File: 1 + i})
		}
		return pieces
	}
	var mu sync.Mutex
	src.Early = &EarlyFiles{Select: selectFiles, OnStored: func(d Digest, release func()) {
		mu.Lock()
		defer mu.Unlock()
		s.offered = append(s.offered, d)
		s.releases = append(s.releases, release)
	}}
	tree, err := t.source.AddTree(t.Context(), src)
	if !errors.Is(err, failure) || len(s.offered) != 2 {
		t.Fatalf("AddTree() = %v and has offered %d files, want %v and 2", err, len(s.offered), failure)
	}
	if err == nil {
		s.version, _, err = Compose(append(selectFiles(tree), Piece{Path: "weights", Mode: 0o755}))
		t.must(err)
	}
	return s
}

// fetchEarly copies the first chunks of an early file from the source.
func (t *updateTest) fetchEarly(d Digest, chunks int) (release func()) {
	t.Helper()
	from, err := t.source.Open(d)
	t.must(err)
	defer from.Close()
	release = t.store.BeginEarlyFile(d, testSeries)
	to, err := t.store.OpenFilesForWrite(t.Context(), from.Manifest(), nil)
	t.must(err)
	for i := range min(chunks, from.Manifest().NumChunks()) {
		data, err := from.ReadChunk(i, nil)
		t.must(err)
		t.must(to.WriteChunk(i, data))
	}
	t.must(to.Close())
	return release
}

// fetchVersion fetches one early file whole and two chunks of the other, and then the rest. It returns the number of chunks
// in the rest.
func (t *updateTest) fetchVersion(s *earlySave) (fetched int) {
	t.Helper()
	m := s.version
	early := []func(){t.fetchEarly(s.offered[0], m.NumChunks()), t.fetchEarly(s.offered[1], 2)}
	defer t.store.BeginUpdate(m.Digest(), testSeries)()
	c, err := t.store.OpenFilesForWrite(t.Context(), m, nil)
	t.must(err)
	for i := range m.NumChunks() {
		if k := m.Chunk(i); !c.HasChunk(i) {
			fetched++
			t.must(c.WriteChunk(i, s.data[k.File-1][k.Offset:][:k.Size]))
		}
	}
	if !c.dirtyFiles[1] || !c.dirtyFiles[2] {
		t.Errorf("the version will sync the files %v, want both early files", c.dirtyFiles)
	}
	t.must(c.Close())
	for _, release := range slices.Concat(early, s.releases) {
		release()
	}
	dir := filepath.Dir(t.stage(m.Digest(), testSeries))
	for i := range 3 {
		if got, err := os.ReadFile(filepath.Join(dir, fmt.Sprint("file", i))); !bytes.Equal(got, s.data[i]) {
			t.Errorf("the staged file %d differs from the source (error: %v)", i, err)
		}
	}
	t.must(os.RemoveAll(dir))
	return fetched
}

func (t *updateTest) checkNoPartialContent() {
	t.Helper()
	for _, s := range []*Store{t.source, t.store} {
		if entries, err := os.ReadDir(filepath.Join(s.dir, partialDir)); err != nil || len(entries) > 0 || len(s.updates) > 0 {
			t.Errorf("a store keeps %v and %d updates (error: %v), want nothing", entries, len(s.updates), err)
		}
	}
}

func TestVersionTakesOverEarlyChunks(test *testing.T) {
	t := newUpdateTest(test)
	s := t.save(1, nil)
	const want = minParallelFileBytes/MaxSize - 2 + 1
	if got := t.fetchVersion(s); got != want {
		t.Errorf("the version has fetched %d chunks, want %d", got, want)
	}
	t.must(newStore(t, t.store.dir).Verify(t.Context(), s.version.Digest()))
	t.checkNoPartialContent()
}

func TestEarlyFilesOverwriteRetiredVersion(test *testing.T) {
	t := newUpdateTest(test)
	old := t.save(1, nil)
	t.fetchVersion(old)
	var inodes []os.FileInfo
	for _, name := range []string{"1", "2"} {
		// The descriptor keeps the inode's number from being reused.
		f, err := os.OpenFile(filepath.Join(t.store.contentDir(old.version.Digest(), true), name), unix.O_PATH, 0)
		t.must(err)
		defer f.Close()
		info, err := f.Stat()
		t.must(err)
		inodes = append(inodes, info)
	}
	t.store.RemoveIfUnpinned(old.version.Digest())
	next := t.save(2, nil)
	t.fetchVersion(next)
	for _, name := range []string{"1", "2"} {
		info, err := os.Stat(filepath.Join(t.store.contentDir(next.version.Digest(), true), name))
		t.must(err)
		if !slices.ContainsFunc(inodes, func(other os.FileInfo) bool { return os.SameFile(info, other) }) {
			t.Errorf("file %s of the new version is a new file, want a file of the retired version", name)
		}
	}
	t.checkNoPartialContent()
}

func TestFailedSaveLeavesNoEarlyFiles(test *testing.T) {
	t := newUpdateTest(test)
	s := t.save(1, ErrSourceChanged)
	for _, release := range append(s.releases, t.fetchEarly(s.offered[0], 100)) {
		release()
	}
	t.checkNoPartialContent()
}

func TestRestartAndLackOfSpaceDeleteEarlyFiles(test *testing.T) {
	for _, cause := range []string{"restart", "lack of space"} {
		t := newUpdateTest(test)
		s := t.save(1, ErrSourceChanged)
		release := t.fetchEarly(s.offered[0], 100)
		for _, store := range []*Store{t.source, t.store} {
			if cause == "restart" {
				newStore(t, store.dir)
			} else if err := store.allocateOutsideStore(1<<60, nil); !errors.Is(err, ErrNoSpace) {
				t.Fatalf("allocateOutsideStore() = %v, want ErrNoSpace", err)
			}
			if entries, err := os.ReadDir(filepath.Join(store.dir, partialDir)); err != nil || len(entries) > 0 {
				t.Errorf("after a %s, a store keeps %v (error: %v), want nothing", cause, entries, err)
			}
		}
		release()
	}
}

// TestIdenticalEarlyFilesDoNotMixTheirChunks has one early file without chunks, and a complete one with the same hashes.
func TestIdenticalEarlyFilesDoNotMixTheirChunks(test *testing.T) {
	t := newUpdateTest(test)
	data := randomBytes(1, 2*MaxSize)
	for i := range 8 { // the store visits the early files in random order
		m := addFiles(t, t.source, earlyFileDir, map[string][]byte{fmt.Sprint("empty", i): data})
		defer t.fetchEarly(m.Digest(), 0)()
	}
	defer t.fetchEarly(addFiles(t, t.source, earlyFileDir, map[string][]byte{"full": data}).Digest(), 2)()
	m := addFiles(t, t.source, "weights", map[string][]byte{"a": data, "b": data})
	defer t.store.BeginUpdate(m.Digest(), testSeries)()
	c, err := t.store.OpenFilesForWrite(t.Context(), m, nil)
	t.must(err)
	defer c.Close()
	for i := range m.NumChunks() {
		if _, err := c.ReadChunk(i, nil); errors.Is(err, ErrCorrupt) {
			t.Errorf("chunk %d counts as present, but the file does not have it", i)
		}
	}
}
