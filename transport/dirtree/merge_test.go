package dirtree

import (
	"maps"
	"testing"
)

// arrayParts returns one part for each directory. The last part is the newest.
func arrayParts(t *testing.T, dirs ...map[string]string) (parts []ArrayPart) {
	for i, files := range dirs {
		parts = append(parts, ArrayPart{Index: int32(i), Version: uint64(i + 1), Tree: read(t, hash(t, list(t, createTree(t, files))))})
	}
	return parts
}

func TestMergedArrayHasEachPathOnceFromTheNewestPart(t *testing.T) {
	parts := arrayParts(t,
		map[string]string{"a/0": "zero", "same": "x", "differs": "old", "type/deep/file": "old"},
		map[string]string{"a/1": "one", "same": "x", "differs": "new", "type": "new"})
	m, conflicts, err := MergeArray("out", parts, false)
	mustSucceed(t, err)
	checkFiles(t, extract(t, &m.Tree), map[string]string{"a/0": "zero", "a/1": "one", "same": "x", "differs": "new", "type": "new"})
	checkFiles(t, extract(t, m.Part(parts[0].Added)), map[string]string{"a/0": "zero"})
	if want := `2 paths with different content, such as "differs"`; conflicts != want {
		t.Errorf("MergeArray() reports %q, want %q", conflicts, want)
	}
}

func TestMergedArrayFollowsNoLink(t *testing.T) {
	outside := t.TempDir()
	older, newer := numberedFiles(FewFiles), numberedFiles(FewFiles) // equal files in packs are no conflicts
	maps.Copy(older, map[string]string{"a/0": "zero", "link/file": "old"})
	maps.Copy(newer, map[string]string{"a/1": "one", "link": "-> " + outside})
	m, conflicts, err := MergeArray("out", arrayParts(t, older, newer), false)
	mustSucceed(t, err)
	newer["a/0"] = "zero"
	checkFiles(t, extract(t, &m.Tree), newer)
	checkFiles(t, outside, nil)
	if want := `1 path with different content, such as "link"`; conflicts != want {
		t.Errorf("MergeArray() reports %q, want %q", conflicts, want)
	}
}

func TestMergeByIndexKeepsAllFiles(t *testing.T) {
	m, conflicts, err := MergeArray("out", arrayParts(t, map[string]string{"a/x": "old"}, map[string]string{"a/x": "new"}), true)
	if err != nil || conflicts != "" {
		t.Fatalf("MergeArray() returned %q and %v, want no conflicts", conflicts, err)
	}
	checkFiles(t, extract(t, &m.Tree), map[string]string{"0/a/x": "old", "1/a/x": "new"})
}
