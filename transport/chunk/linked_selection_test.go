package chunk

import "testing"

// A node has a file in one tree, and fetches only that file of another tree.
func TestSelectionThatLinksProvideSurvivesClose(t *testing.T) {
	openStore := func() *Store {
		s, err := OpenStore(t.TempDir(), Limits{})
		if err != nil {
			t.Fatal(err)
		}
		s.Reserve = 0
		return s
	}
	addTree := func(s *Store, index string) *Manifest {
		m, err := s.AddTree(t.Context(), TreeSource{OwnerUID: -1, Files: []TreeFile{
			{Path: "index", Mode: 0o644, Size: int64(len(index)), Data: []byte(index)},
			{Path: "shard", Mode: 0o644, Size: 4, Data: []byte("data")},
		}})
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	store := openStore()
	addTree(store, "first")
	m := addTree(openStore(), "second")
	shard, _ := m.FindFile(TreeName + "/shard")

	c, err := store.OpenFilesForWrite(t.Context(), m, FileSet{shard})
	if err != nil {
		t.Fatal(err)
	}
	if missing := c.MissingChunksOf(FileSet{shard}); missing != nil {
		t.Fatalf("MissingChunksOf() returned %v, want the file to be linked", missing)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if !store.HasFiles(m.Digest(), FileSet{shard}) {
		t.Error("HasFiles() returned false after Close, want true")
	}
}
