package chunk

import (
	"bytes"
	"errors"
	"strings"
	"testing"
)

func TestChunkThatChangesAfterHashingIsNamedInError(t *testing.T) {
	data := []byte("before")
	files, err := HashFiles(t.Context(), "data", []TreeFile{{Path: "sub/log", Size: 6, Reader: bytes.NewReader(data)}}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	copy(data, "after!")
	if _, err := files.ReadChunk(0, nil); !errors.Is(err, ErrSourceChanged) || !strings.Contains(err.Error(), "data/sub/log has changed") {
		t.Errorf("ReadChunk() of a modified file returned %v, want ErrSourceChanged with the file name", err)
	}
}
