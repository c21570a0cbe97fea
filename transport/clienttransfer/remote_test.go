package clienttransfer

import (
	"io"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// streamFile reads a single file from an origin whose responses pass through edit.
func streamFile(t *testing.T, data string, edit func([]*pb.ContentPart) []*pb.ContentPart) (string, error) {
	t.Helper()
	dir := t.TempDir()
	writeTree(t, dir, map[string]string{"model": data})
	origin := publish(t, dir+"/model", dirtree.FewFiles)
	origin.edit = func(parts []*pb.ContentPart) ([]*pb.ContentPart, error) { return edit(parts), nil }
	tree, err := origin.open(t.Context())
	mustSucceed(t, err)
	got, err := io.ReadAll(tree.Entries[0].Open())
	return string(got), err
}

func TestStreamedFileIsReassembledFromOutOfOrderChunks(t *testing.T) {
	for _, length := range []int{0, 1, 1 << 20, 11<<20 + 5} {
		want := strings.Repeat("0123456789abcdefg", length/17+1)[:length]
		sent := 0
		got, err := streamFile(t, want, func(parts []*pb.ContentPart) []*pb.ContentPart {
			sent += len(parts)
			slices.Reverse(parts)
			return parts
		})
		if chunks := (length + 1<<20 - 1) >> 20; err != nil || got != want || sent != chunks {
			t.Errorf("the stream returned %d bytes from %d chunks (error %v), want %d bytes from %d", len(got), sent, err, length, chunks)
		}
	}
}

func TestStreamedFileFailsIfAChunkIsMissing(t *testing.T) {
	got, err := streamFile(t, strings.Repeat("x", 3<<20), func(parts []*pb.ContentPart) []*pb.ContentPart {
		return slices.DeleteFunc(parts, func(p *pb.ContentPart) bool { return p.GetChunk().Number == 1 })
	})
	if err == nil || len(got) != 1<<20 {
		t.Errorf("the stream returned %d bytes and %v, want the first chunk and an error", len(got), err)
	}
}
