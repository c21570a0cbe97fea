//go:build linux

package dirtree

import (
	"crypto/sha256"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/transport/chunk"
)

var readsAll = chunk.Uploader{ID: "operator", ReadsAll: true}

// storedFile returns the path of a file in the directory of stored content.
func storedFile(storeDir string, m *chunk.Manifest, name string) string {
	if file, found := m.FindFile(name); found {
		name = strconv.Itoa(file)
	}
	return filepath.Join(storeDir, "objects", m.Digest().String(), name)
}

// importTexts imports files whose origin is their text, and returns the paths that it had to write.
func importTexts(
	t *testing.T, s *chunk.Store, queue string, by chunk.Uploader, texts map[string]string,
) (m *chunk.Manifest, written []string) {
	t.Helper()
	im := s.BeginImport(t.TempDir(), queue, by)
	var files []chunk.ImportFile
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		files = append(files, chunk.ImportFile{Path: name, Size: int64(len(texts[name])), Origin: texts[name]})
	}
	reused, err := im.Reuse(t.Context(), files)
	if err != nil {
		t.Fatal(err)
	}
	for i, f := range files {
		if reused[i] {
			continue
		}
		written = append(written, f.Path)
		to := im.Path(f.Path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o755), os.WriteFile(to, []byte(f.Origin), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	isNew := s.Usage().Contents == 0 // the store drops a copy of data that it has
	if m, err = SaveImport(t.Context(), s, im, "set"); err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if info, err := os.Stat(im.Path(f.Path)); err == nil && !chunk.HasOtherLinks(info) && isNew {
			t.Errorf("SaveImport() left a copy of %s outside the store", f.Path)
		}
	}
	s.Unpin(m.Digest())
	return m, written
}

func TestImportReusesFilesAfterRestart(t *testing.T) {
	withPadding := func(count int, texts map[string]string) map[string]string {
		for i := range count { // many files make the small files share packs
			texts["set/padding/"+strconv.Itoa(i)] = "padding"
		}
		return texts
	}
	for _, padding := range [][2]int{{1, 1}, {FewFiles, 1}, {1, FewFiles}, {FewFiles, FewFiles}} {
		dir := t.TempDir()
		large := strings.Repeat("large", chunk.MaxSize/2)
		texts := withPadding(padding[0], map[string]string{"set/a": large, "set/b": "small", "set/x": "old"})
		first, _ := importTexts(t, openStore(t, dir), "red", readsAll, texts)
		s := openStore(t, dir)
		for _, e := range first.Entries { // Staging by hard link changes the modes.
			_ = os.Chmod(storedFile(dir, first, e.Path), 0o444)
		}
		texts = withPadding(padding[1], map[string]string{"set/moved/a": large, "set/b": "small", "set/copy": "small", "set/y": "new"})
		got, written := importTexts(t, s, "red", readsAll, texts)
		want, _ := importTexts(t, openStore(t, t.TempDir()), "red", readsAll, texts)
		if !slices.Equal(written, []string{"set/y"}) || got.Digest() != want.Digest() {
			t.Errorf("the second import wrote %q and has the digest %s, want set/y and %s", written, got.Digest(), want.Digest())
		}
	}
}

func TestImportReusesOnlyReadableContentOfItsQueue(t *testing.T) {
	texts := map[string]string{"set/a": "secret"}
	for _, c := range []struct {
		name, queue string
		readable    bool
		wantWritten int
	}{
		{"the same queue", "red", true, 0},
		{"another queue", "blue", true, 1},
		{"no queue", "", true, 1},
		{"restricted content", "red", false, 1},
	} {
		s := openStore(t, t.TempDir())
		m, _ := importTexts(t, s, "red", readsAll, texts)
		by := chunk.Uploader{ID: "user", Readable: map[chunk.Digest]bool{m.Digest(): c.readable}}
		if _, written := importTexts(t, s, c.queue, by, texts); len(written) != c.wantWritten {
			t.Errorf("%s: the import wrote %q, want %d files", c.name, written, c.wantWritten)
		}
	}
}

func TestImportDoesNotReuseDamagedOrEvictedFiles(t *testing.T) {
	texts := map[string]string{"set/a": "one", "set/b": "two"}
	for _, c := range []struct {
		name, file string
		offset     int64
		want       []string
	}{
		{"damaged data", "set/a", 0, []string{"set/a"}},
		{"damaged record", "*origins-*", sha256.Size, []string{"set/a"}},
		{"evicted content", "", 0, []string{"set/a", "set/b"}},
	} {
		dir := t.TempDir()
		s := openStore(t, dir)
		m, _ := importTexts(t, s, "red", readsAll, texts)
		if c.file == "" {
			s.EvictAllIdle()
		} else {
			names, err := filepath.Glob(storedFile(dir, m, c.file))
			mustSucceed(t, err)
			name := names[0]
			data, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			data[c.offset]++ // in the record, the index of the other file
			if err := os.WriteFile(name, data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		again, written := importTexts(t, s, "red", readsAll, texts)
		if !slices.Equal(written, c.want) || again.Digest() != m.Digest() {
			t.Errorf("%s: the import wrote %q, want %q and the same content", c.name, written, c.want)
		}
		if err := s.Verify(t.Context(), m.Digest()); err != nil || !s.Has(m.Digest()) {
			t.Errorf("%s: Verify() = %v after the second import, want complete content", c.name, err)
		}
	}
}

func TestImportStopsWhenTheDiskReachesItsReserve(t *testing.T) {
	s := openStore(t, t.TempDir())
	s.Reserve = 1 << 60
	im := s.BeginImport(t.TempDir(), "red", readsAll)
	if err := im.CountWritten(spaceCheckBytes); !errors.Is(err, chunk.ErrNoSpace) {
		t.Errorf("CountWritten() = %v, want ErrNoSpace", err)
	}
}
