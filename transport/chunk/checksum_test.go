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
	near, far := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, near, "step-5", map[string][]byte{"model.bin": noise(1, 2<<20)})
	from, err := near.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	to, err := far.OpenForWrite(context.Background(), m)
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
			t.Fatalf("chunk %d was read and has no mark", i)
		}
		raw[7] ^= 1
		if err := to.WriteChunkWithChecksum(i, raw, checksum); !errors.Is(err, ErrCorrupt) || to.HasChunk(i) {
			t.Errorf("chunk %d with a wrong bit: %v", i, err)
		}
		if err := to.WriteChunkWithChecksum(i, raw, 0); !errors.Is(err, ErrCorrupt) || to.HasChunk(i) {
			t.Errorf("chunk %d with a wrong bit and no mark: %v", i, err)
		}
		raw[7] ^= 1
		if err := to.WriteChunkWithChecksum(i, raw, checksum); err != nil || to.ChunkChecksum(i) != checksum {
			t.Errorf("chunk %d: %v", i, err)
		}
	}
	if !to.IsComplete() {
		t.Fatal("not all of it has landed")
	}
	flip(t, far.contentDir(m.Digest(), true)+"/"+dataFileName(m.Chunk(1).File), m.Chunk(1).Offset+9)
	if _, err := to.ReadChunk(1, nil); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a chunk that was changed on the disk: %v", err)
	}
	if _, err := to.ReadChunk(0, nil); err != nil {
		t.Error(err)
	}
}
