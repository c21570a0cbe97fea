package clienttransfer_test

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
)

// streamStoredFile streams stored content as a single file with StreamFile. The shuffle function
// determines the order in which the chunks arrive.
func streamStoredFile(t *testing.T, s *chunk.Store, d chunk.Digest, shuffle func([]*pb.ContentPart)) (name string, size int64, data []byte, err error) {
	t.Helper()
	var out bytes.Buffer
	err = clienttransfer.StreamFile(d, func(manifest bool, chunks *pb.ContentRanges, take func(*pb.ContentPart) error) error {
		var parts, late []*pb.ContentPart
		err := clienttransfer.ServeContent(t.Context(), s, &pb.ReadContentRequest{ManifestSha256: d[:], Manifest: manifest, Chunks: chunks}, func(p *pb.ContentPart) error {
			if k := p.GetChunk(); k != nil {
				late = append(late, &pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: &pb.ContentChunk{Number: k.Number, Codec: k.Codec, Data: slices.Clone(k.Data)}}})
			} else {
				parts = append(parts, p)
			}
			return nil
		})
		shuffle(late)
		for _, p := range append(parts, late...) {
			if err == nil {
				err = take(p)
			}
		}
		return err
	}, func(called string, length int64) io.Writer { name, size = called, length; return &out })
	return name, size, out.Bytes(), err
}

// TestStreamedFileIsReassembledFromOutOfOrderChunks streams files of several sizes whose chunks
// arrive in reverse order. Streaming a directory must fail.
func TestStreamedFileIsReassembledFromOutOfOrderChunks(t *testing.T) {
	n, api := startFakeAgent(t)
	for _, length := range []int{0, 1, 1 << 20, 11<<20 + 5} {
		dir := t.TempDir()
		want := bytes.Repeat([]byte("0123456789abcdefg"), length/17+1)[:length]
		if err := os.WriteFile(filepath.Join(dir, "model"), want, 0o600); err != nil {
			t.Fatal(err)
		}
		out := hashModelFiles(t, dir)
		if _, err := pushContent(t, api, out, nil); err != nil {
			t.Fatal(err)
		}
		name, size, got, err := streamStoredFile(t, n.store, out.Manifest().Digest(), slices.Reverse[[]*pb.ContentPart])
		if err != nil || name != "model" || size != int64(length) || !bytes.Equal(got, want) {
			t.Errorf("StreamFile() of %d bytes reported name %s and size %d and wrote %d bytes (error %v), want the whole file \"model\"", length, name, size, len(got), err)
		}
	}
	_, directory := createModelFiles(t, 1)
	if _, err := pushContent(t, api, directory, nil); err != nil {
		t.Fatal(err)
	}
	_, _, got, err := streamStoredFile(t, n.store, directory.Manifest().Digest(), func([]*pb.ContentPart) {})
	if err == nil || !strings.Contains(err.Error(), "cannot download model as a single file: the content is a directory (hint: to download a directory, use llmos data pull)") || len(got) > 0 {
		t.Errorf("StreamFile() of a directory wrote %d bytes and returned %v, want no data and an error that the content is a directory", len(got), err)
	}
}

// TestStreamFileFailsOnTruncatedStream simulates a node that ends the stream before it has sent
// every chunk.
func TestStreamFileFailsOnTruncatedStream(t *testing.T) {
	n, api := startFakeAgent(t)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "model"), make([]byte, 3<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	out := hashModelFiles(t, dir)
	if _, err := pushContent(t, api, out, nil); err != nil {
		t.Fatal(err)
	}
	_, size, got, err := streamStoredFile(t, n.store, out.Manifest().Digest(), func(late []*pb.ContentPart) {
		for i, p := range late { // Replace the first chunk with an empty part.
			if p.GetChunk().Number == 0 {
				late[i] = &pb.ContentPart{}
			}
		}
	})
	if err == nil || len(got) > 0 || size != 3<<20 {
		t.Errorf("StreamFile() of a truncated stream wrote %d of %d bytes and returned %v, want no data, size 3 MiB and an error", len(got), size, err)
	}
}
