package arraymerge

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/transport/chunk"
)

// writeTree creates files. A text that starts with "->" makes a symbolic link.
func writeTree(t *testing.T, files map[string]string) string {
	dir := filepath.Join(t.TempDir(), "out")
	for name, text := range files {
		name = filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(name), 0o755)
		if target, isLink := strings.CutPrefix(text, "->"); err == nil && isLink {
			err = os.Symlink(target, name)
		} else if err == nil {
			err = os.WriteFile(name, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func readTree(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if target, err := os.Readlink(name); err == nil {
			files[name[len(dir)+1:]] = "->" + target
			return nil
		}
		data, err := os.ReadFile(name)
		files[name[len(dir)+1:]] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// newMerger returns a Merger for trees, of which the last is the newest, and the trees' directories.
func newMerger(t *testing.T, trees ...map[string]string) (m *Merger, dirs []string) {
	m = &Merger{}
	for i, tree := range trees {
		dir := writeTree(t, tree)
		list, err := chunk.ListTree(t.Context(), dir, "out", nil)
		if err != nil {
			t.Fatal(err)
		}
		files, err := chunk.HashListing(t.Context(), list, func(int64) {})
		if err != nil {
			t.Fatal(err)
		}
		m.Parts = append(m.Parts, Part{Index: int32(i), Version: uint64(i + 1), Manifest: files.Manifest()})
		dirs = append(dirs, dir)
	}
	return m, dirs
}

func TestPlanHasEachPathOnceFromTheNewestPart(t *testing.T) {
	m, _ := newMerger(t,
		map[string]string{"a/0": "zero", "same": "x", "differs": "old", "type/deep/file": "old"},
		map[string]string{"a/1": "one", "same": "x", "differs": "new", "type": "new"})
	got := map[string]int{}
	for _, f := range m.Plan() {
		got[f.Path] = f.Part
	}
	if want := map[string]int{"a/0": 0, "a/1": 1, "same": 1, "differs": 1, "type": 1}; !maps.Equal(got, want) {
		t.Errorf("Plan() takes the files from the parts %v, want %v", got, want)
	}
	const want = `2 paths with different content, such as "differs"`
	if got := m.Conflicts.Describe(); got != want {
		t.Errorf("Describe() = %q, want %q", got, want)
	}
}

// The files of packed content reach Move without a plan.
func TestMoveKeepsTheNewestFileAndFollowsNoLink(t *testing.T) {
	outside := t.TempDir()
	m, _ := newMerger(t, map[string]string{"x": ""}, map[string]string{"x": ""})
	dirs := []string{
		writeTree(t, map[string]string{"a/0": "zero", "same": "x", "link/file": "old"}),
		writeTree(t, map[string]string{"a/1": "one", "same": "x", "link": "->" + outside}),
	}
	merged := t.TempDir()
	if err := m.Move(merged, func(part int) string { return dirs[part] }); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"a/0": "zero", "a/1": "one", "same": "x", "link": "->" + outside}
	if got := readTree(t, merged); !maps.Equal(got, want) || len(readTree(t, outside)) > 0 {
		t.Errorf("the directory has %v, want %v and no file behind the link", got, want)
	}
	if got := m.Conflicts.Describe(); !strings.Contains(got, `1 path with different content, such as "link"`) {
		t.Errorf("Describe() = %q, want a conflict at the link", got)
	}
}

func TestFindRepeatedPathIgnoresCommonDirectories(t *testing.T) {
	for want, second := range map[string]map[string]string{"": {"a/1": "x"}, "a/0": {"a/0": "x"}, "a": {"a": "x"}} {
		m, _ := newMerger(t, map[string]string{"a/0": "x"}, second)
		if got := m.FindRepeatedPath(); got != want {
			t.Errorf("FindRepeatedPath() = %q with the files %v, want %q", got, second, want)
		}
	}
}
