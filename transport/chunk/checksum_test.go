package chunk

import (
	"context"
	"errors"
	"testing"
)

// TestChunkChecksumRejectsCorruptTransfer copies chunks that are verified only by their transfer
// checksum. A chunk that does not match its checksum must be rejected, and later corruption on disk
// must be detected by the chunk's hash.
func TestChunkChecksumRejectsCorruptTransfer(t *testing.T) {
	sourceStore, destStore := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, sourceStore, "step-5", map[string][]byte{"model.bin": randomBytes(1, 2<<20)})
	from, err := sourceStore.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	to, err := destStore.OpenForWrite(context.Background(), m)
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	for i := range m.NumChunks() {
		raw, err := from.ReadChunk(i, nil)
		if err != nil {
			t.Fatal(err)
		}
		checksum := from.ChunkChecksum(i)
		if checksum == 0 {
			t.Fatalf("ChunkChecksum(%d) = 0 after ReadChunk(), want a checksum", i)
		}
		raw[7] ^= 1
		if err := to.WriteChunkWithChecksum(i, raw, checksum); !errors.Is(err, ErrCorrupt) || to.HasChunk(i) {
			t.Errorf("WriteChunkWithChecksum(%d) with a flipped bit returned %v, want ErrCorrupt and no stored chunk", i, err)
		}
		if err := to.WriteChunkWithChecksum(i, raw, 0); !errors.Is(err, ErrCorrupt) || to.HasChunk(i) {
			t.Errorf("WriteChunkWithChecksum(%d) with a flipped bit and no checksum returned %v, want ErrCorrupt and no stored chunk", i, err)
		}
		raw[7] ^= 1
		if err := to.WriteChunkWithChecksum(i, raw, checksum); err != nil || to.ChunkChecksum(i) != checksum {
			t.Errorf("WriteChunkWithChecksum(%d) returned %v, want the chunk stored with its checksum", i, err)
		}
	}
	if !to.IsComplete() {
		t.Fatal("IsComplete() = false after writing every chunk, want true")
	}
	flipBitInFile(t, destStore.contentDir(m.Digest(), true)+"/"+dataFileName(m.Chunk(1).File), m.Chunk(1).Offset+9)
	if _, err := to.ReadChunk(1, nil); !errors.Is(err, ErrCorrupt) {
		t.Errorf("ReadChunk() of a chunk corrupted on disk returned %v, want ErrCorrupt", err)
	}
	if _, err := to.ReadChunk(0, nil); err != nil {
		t.Error(err)
	}
}
