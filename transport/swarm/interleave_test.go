package swarm_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	numShards      = 3
	chunksPerShard = 8
)

// steppedRelay is a fetch from a relay that receives only the chunks that the test supplies.
type steppedRelay struct {
	t        *testing.T
	ctx      context.Context
	origin   *chunk.Content
	relayed  *chunk.Content
	received *chunk.Content
}

// startSteppedRelay starts a fetch of numShards files from a relay that has no chunk yet.
func startSteppedRelay(t *testing.T) *steppedRelay {
	r := newTestCluster(t)
	origin := r.startNode("origin")
	m := origin.addContent("checkpoint", map[string][]byte{
		"a": randomBytes(chunksPerShard*chunk.MaxSize, 1),
		"b": randomBytes(chunksPerShard*chunk.MaxSize, 2),
		"c": randomBytes(chunksPerShard*chunk.MaxSize, 3),
	})
	relay := r.startNode("relay")
	reader := r.startNode("reader")
	ctx, cancel := context.WithTimeout(t.Context(), fetchTimeout)
	t.Cleanup(cancel)
	open := func(n *testNode) *chunk.Content {
		c, err := n.store.OpenForWrite(ctx, m)
		if err != nil {
			t.Fatalf("OpenForWrite() on %s returned %v, want no error", n.id, err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	s := &steppedRelay{t: t, ctx: ctx, origin: open(origin), relayed: open(relay), received: open(reader)}
	var fetches sync.WaitGroup
	t.Cleanup(fetches.Wait)
	fetch := func(n *testNode, from ...*testNode) {
		request := swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), n.id), Sources: sourcesOf(from...)}
		fetches.Go(func() {
			if err := n.Fetch(ctx, request); err != nil && !errors.Is(err, context.Canceled) {
				t.Errorf("Fetch() on %s returned %v, want no error", n.id, err)
			}
		})
	}
	fetch(relay) // a source waits for missing chunks only while it is fetching
	fetch(reader, relay)
	return s
}

// relayChunk gives chunk i to the relay, and waits until the reader has written the chunk.
func (s *steppedRelay) relayChunk(i int) {
	s.t.Helper()
	data, err := s.origin.ReadChunk(i, nil)
	if err != nil {
		s.t.Fatalf("ReadChunk(%d) returned %v, want no error", i, err)
	}
	if err := s.relayed.WriteChunk(i, data); err != nil {
		s.t.Fatalf("WriteChunk(%d) returned %v, want no error", i, err)
	}
	for {
		more := s.received.NextArrival()
		if s.received.HasChunk(i) {
			return
		}
		select {
		case <-more:
		case <-s.ctx.Done():
			s.t.Fatalf("Fetch() still misses the chunks %v, want chunk %d to be written", s.received.MissingChunks(), i)
		}
	}
}

// TestFetchInterleavesWritesToFiles supplies one chunk of each file in turn. A fetch that requests
// one file at a time would never write the second chunk that the test supplies.
func TestFetchInterleavesWritesToFiles(t *testing.T) {
	s := startSteppedRelay(t)
	for i := range chunksPerShard {
		for file := range numShards {
			s.relayChunk(file*chunksPerShard + i)
		}
	}
}

// TestFetchFollowsRelayThatReceivesOneFileAtATime supplies the chunks in the order in which earlier
// releases receive them.
func TestFetchFollowsRelayThatReceivesOneFileAtATime(t *testing.T) {
	s := startSteppedRelay(t)
	for i := range numShards * chunksPerShard {
		s.relayChunk(i)
	}
}
