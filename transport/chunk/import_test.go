//go:build linux

package chunk

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var readsAll = Uploader{ID: "operator", ReadsAll: true}

// deepImportPath makes content packed, as more than MaxEntries files do.
var deepImportPath = "set/" + strings.Repeat("d/", maxManifestDepth) + "f"

func openImportStore(t *testing.T, dir string) *Store {
	t.Helper()
	s, err := OpenStore(dir, Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// importTexts imports files whose origin is their text, and returns the paths that it had to write.
func importTexts(t *testing.T, s *Store, queue string, by Uploader, texts map[string]string) (m *Manifest, written []string) {
	t.Helper()
	im := s.BeginImport(t.TempDir(), queue, by)
	var files []ImportFile
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		files = append(files, ImportFile{Path: name, Size: int64(len(texts[name])), Origin: texts[name]})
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
	if m, err = im.Commit(t.Context(), "set"); err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if _, err := os.Stat(im.Path(f.Path)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Commit() left a copy of %s outside the store", f.Path)
		}
	}
	s.Unpin(m.Digest())
	return m, written
}

func TestImportReusesFilesAfterRestart(t *testing.T) {
	for _, extraPaths := range [][2]string{{"set/x", "set/y"}, {deepImportPath, "set/y"}, {"set/x", deepImportPath}, {deepImportPath, deepImportPath}} {
		dir := t.TempDir()
		large := strings.Repeat("large", MaxSize/2)
		first, _ := importTexts(t, openImportStore(t, dir), "red", readsAll, map[string]string{"set/a": large, "set/b": "small", extraPaths[0]: "old"})
		s := openImportStore(t, dir)
		for i := range first.Entries { // Staging by hard link changes the modes.
			_ = os.Chmod(filepath.Join(s.contentDir(first.Digest(), true), dataFileName(i)), 0o444)
		}
		texts := map[string]string{"set/moved/a": large, "set/b": "small", "set/copy": "small", extraPaths[1]: "new"}
		got, written := importTexts(t, s, "red", readsAll, texts)
		want, _ := importTexts(t, openImportStore(t, t.TempDir()), "red", readsAll, texts)
		if !slices.Equal(written, extraPaths[1:]) || got.Digest() != want.Digest() {
			t.Errorf("the second import wrote %q and has the digest %s, want %q and %s", written, got.Digest(), extraPaths[1:], want.Digest())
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
		s := openImportStore(t, t.TempDir())
		m, _ := importTexts(t, s, "red", readsAll, texts)
		by := Uploader{ID: "user", Readable: map[Digest]bool{m.Digest(): c.readable}}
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
		{"damaged data", dataFileName(1), 0, []string{"set/a"}},
		{"damaged record", uploadRecordName(originsPrefix, "red"), originFileAt, []string{"set/a"}},
		{"evicted content", "", 0, []string{"set/a", "set/b"}},
	} {
		s := openImportStore(t, t.TempDir())
		m, _ := importTexts(t, s, "red", readsAll, texts)
		if c.file == "" {
			s.EvictAllIdle()
		} else {
			name := filepath.Join(s.contentDir(m.Digest(), true), c.file)
			data, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			data[c.offset] = 2 // in the record, the index of the other file
			if err := os.WriteFile(name, data, filePerm); err != nil {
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
	s := openImportStore(t, t.TempDir())
	s.Reserve = 1 << 60
	im := s.BeginImport(t.TempDir(), "red", readsAll)
	if err := im.CountWritten(spaceCheckBytes); !errors.Is(err, ErrNoSpace) {
		t.Errorf("CountWritten() = %v, want ErrNoSpace", err)
	}
}
