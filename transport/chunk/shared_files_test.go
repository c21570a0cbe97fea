package chunk

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestContentLinksFilesOfItsBaseAndStillDetectsDamage(t *testing.T) {
	store, err := OpenStore(t.TempDir(), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	data := bytes.Repeat([]byte("weights"), MaxSize/4)
	tree, err := store.AddTree(t.Context(), TreeSource{Files: []TreeFile{{Path: "model", Mode: 0o644, Size: int64(len(data)), Data: data}}})
	if err != nil {
		t.Fatal(err)
	}
	base, err := store.Open(tree.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = base.Close() }()
	file := TreeFile{Path: "model", Mode: 0o644, Size: int64(len(data)), Base: base, BasePath: TreeName + "/model"}
	m, err := store.AddTree(t.Context(), TreeSource{Name: "weights", Files: []TreeFile{file}})
	if err != nil {
		t.Fatal(err)
	}
	c, err := store.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if !c.IsComplete() || c.ChunkChecksum(1) != computeChecksum(data[MaxSize:]) {
		t.Fatalf("the composed content is complete: %v, with the checksum %x; want complete content with the source's checksums", c.IsComplete(), c.ChunkChecksum(1))
	}
	source, err := os.OpenFile(filepath.Join(store.contentDir(tree.Digest(), true), dataFileName(1)), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := source.WriteString("damage"); errors.Join(err, source.Close()) != nil {
		t.Fatal(err)
	}
	if _, err := c.ReadChunk(0, nil); !errors.Is(err, ErrCorrupt) {
		t.Errorf("reading a chunk of the damaged, shared file returned %v, want ErrCorrupt", err)
	}
}
