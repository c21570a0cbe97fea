package swarm_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/swarm"
)

func addThreeFiles(n *testNode) (m *chunk.Manifest, a, b, c int) {
	m = n.addContent("set", map[string][]byte{"a": randomBytes(2<<20, 1), "b": randomBytes(2<<20+5, 2), "c": randomBytes(3<<20, 3)})
	return m, 1, 2, 3
}

func (n *testNode) fetchFiles(ctx context.Context, m *chunk.Manifest, files chunk.FileSet, from ...*testNode) error {
	return n.Fetch(ctx, swarm.FetchRequest{Ticket: n.cluster.signTicket(m.Digest(), n.id), Sources: sourcesOf(from...), Files: files})
}

func TestFetchOfSomeFilesTransfersAndAllocatesOnlyThose(t *testing.T) {
	r := newTestCluster(t)
	origin, first, second := r.startNode("n-1"), r.startNode("n-2"), r.startNode("n-3")
	m, a, b, c := addThreeFiles(origin)
	var fetches sync.WaitGroup
	for _, file := range []int{b, c} { // the ranks of a node fetch their shards at the same time
		fetches.Go(func() {
			if err := first.fetchFiles(t.Context(), m, chunk.FileSet{file}, origin); err != nil {
				t.Errorf("Fetch() of file %d failed: %v", file, err)
			}
		})
	}
	fetches.Wait()
	if err := second.fetchFiles(t.Context(), m, chunk.FileSet{b}, first); err != nil {
		t.Fatalf("Fetch() from a node that has only some files failed: %v", err)
	}
	if first.store.HasFiles(m.Digest(), chunk.FileSet{a}) || !first.store.HasFiles(m.Digest(), chunk.FileSet{b, c}) {
		t.Error("the node has other files than b and c")
	}
	if got, want := second.store.Usage().Bytes, m.Entries[b].Size; got != want {
		t.Errorf("Usage().Bytes = %d, want %d", got, want)
	}
	options := dirtree.StageOptions{UID: -1, Files: chunk.FileSet{b}}
	staged, err := dirtree.Stage(t.Context(), second.store, m.Digest(), filepath.Join(t.TempDir(), "in"), options)
	if data, _ := os.ReadFile(filepath.Join(staged, "b")); err != nil || !bytes.Equal(data, randomBytes(2<<20+5, 2)) {
		t.Errorf("Stage() returned %v and %d bytes, want the data of b", err, len(data))
	}
	if err := second.fetchFrom(m.Digest(), origin); err != nil {
		t.Fatalf("Fetch() of the remaining files failed: %v", err)
	}
	second.checkHasContent(m)
}

// slowStore needs longer than the stall timeout to open content, like a store that verifies large files.
type slowStore struct {
	swarm.Store
}

func (s slowStore) OpenFilesForWrite(ctx context.Context, m *chunk.Manifest, files chunk.FileSet) (*chunk.Content, error) {
	select {
	case <-time.After(2 * testStallTimeout):
		return s.Store.OpenFilesForWrite(ctx, m, files)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

const testStallTimeout = 2 * time.Second

func TestLocalVerificationIsNoStall(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the stall timeout")
	}
	t.Parallel()
	r := newTestCluster(t)
	origin := r.startNode("n-1")
	m, _, _, _ := addThreeFiles(origin)
	n := r.startNode("n-2", func(c *swarm.Config) { c.Store = slowStore{Store: c.Store} })
	err := n.Fetch(t.Context(), swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), n.id), Sources: sourcesOf(origin), StallTimeout: testStallTimeout})
	if err != nil {
		t.Errorf("Fetch() into a slow store failed: %v", err)
	}
}

func TestReaderReturnsOnlyVerifiedChunks(t *testing.T) {
	r := newTestCluster(t)
	origin, n := r.startNode("n-1"), r.startNode("n-2")
	want, a, b, _ := addThreeFiles(origin)
	reader, err := n.OpenReader(t.Context(), origin.asSource(), r.signTicket(want.Digest(), n.id))
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	m, err := reader.Manifest(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	raw, err := reader.ReadChunk(t.Context(), m, m.ChunkAt(b, 2<<20))
	if err != nil || !bytes.Equal(raw, randomBytes(2<<20+5, 2)[2<<20:]) {
		t.Errorf("ReadChunk() = %x, %v, want the last 5 bytes of b", raw, err)
	}
	if n.store.Usage().Contents != 0 {
		t.Error("the reader has stored content, want an empty store")
	}
	if err := os.WriteFile(filepath.Join(origin.dir, "objects", m.Digest().String(), strconv.Itoa(a)), randomBytes(2<<20, 9), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := reader.ReadChunk(t.Context(), m, m.ChunkAt(a, 0)); !errors.Is(err, chunk.ErrCorrupt) {
		t.Errorf("ReadChunk() of a corrupt chunk returned %v, want ErrCorrupt", err)
	}
}
