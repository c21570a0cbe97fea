package swarm_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"llmos/test/harness/wait"
	"llmos/transport/swarm"
)

func TestFetchCopiesFilesWithAndWithoutEncryption(t *testing.T) {
	for name, key := range map[string][]byte{"sealed": contentKey, "with checksums": nil} {
		t.Run(name, func(t *testing.T) {
			r := newTestCluster(t)
			r.key = key
			a, b := r.startNode("n-a"), r.startNode("n-b")
			files := map[string][]byte{"model.safetensors": safetensorsFile(randomWeights(5<<20+4, 1)), "noise": randomBytes(3<<20+17, 1), "empty": nil, "deep/er/one": []byte("x")}
			for i := range 200 {
				files["many/"+string(rune('a'+i%26))+string(rune('a'+i/26))] = randomBytes(i*50+1, uint64(i))
			}
			m := a.addContent("step-1", files)
			if err := b.fetchFrom(m.Digest(), a); err != nil {
				t.Fatal(err)
			}
			b.checkHasContent(m)
		})
	}
}

// TestNodesRelayContentAlongChainWhileFetching has each node fetch from the previous node, all at
// the same time.
func TestNodesRelayContentAlongChainWhileFetching(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r := newTestCluster(t)
	nodes := []*testNode{r.startNode("n-0")}
	m := nodes[0].addContent("w", map[string][]byte{"model.safetensors": safetensorsFile(randomWeights(24<<20, 2))})
	done := make(chan error)
	for _, id := range []string{"n-1", "n-2", "n-3", "n-4"} {
		before, n := nodes[len(nodes)-1], r.startNode(id)
		nodes = append(nodes, n)
		go func() { done <- n.fetchFrom(m.Digest(), before) }()
	}
	for range nodes[1:] {
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes[1:] {
		n.checkHasContent(m)
	}
}

func TestForegroundFetchPromotesTheFetchOfItsRelay(t *testing.T) {
	r := newTestCluster(t)
	a := r.startNode("n-a", func(c *swarm.Config) { c.PeerBytesPerSecond = 64 << 10 }) // no fetch finishes
	b, c := r.startNode("n-b"), r.startNode("n-c")
	d := a.addContent("w", map[string][]byte{"noise": randomBytes(24<<20, 12)}).Digest()
	ctx, cancel := context.WithCancel(t.Context())
	var fetches sync.WaitGroup
	defer fetches.Wait()
	defer cancel()
	relay := swarm.FetchRequest{Ticket: r.signTicket(d, b.id), Sources: sourcesOf(a), Background: true}
	fetches.Go(func() { _ = b.Fetch(ctx, relay) })
	wait.For(t, "the background fetch", func() bool { p := b.FetchProgress(); return len(p) == 1 && p[0].Background })
	urgent := swarm.FetchRequest{Ticket: r.signTicket(d, c.id), Sources: sourcesOf(b)}
	fetches.Go(func() { _ = c.Fetch(ctx, urgent) })
	wait.For(t, "the promotion of the relay's fetch", func() bool { p := b.FetchProgress(); return len(p) == 1 && !p[0].Background })
}

// TestConcurrentFetchesShareOneTransfer checks that a foreground fetch joins a running background
// fetch of the same content and raises its priority. Canceling one fetch must not affect the other.
func TestConcurrentFetchesShareOneTransfer(t *testing.T) {
	r := newTestCluster(t)
	a, b := r.startNode("n-a", func(c *swarm.Config) { c.PeerBytesPerSecond = 20 << 20 }), r.startNode("n-b")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(24<<20, 12)})
	newRequest := func(background bool) swarm.FetchRequest {
		return swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), b.id), Sources: sourcesOf(a), Background: background}
	}
	first, cancelFirst := context.WithCancel(context.Background())
	done := make(chan error, 2)
	go func() { done <- b.Fetch(first, newRequest(true)) }()
	wait.For(t, "the background fetch to make progress", func() bool { p := b.FetchProgress(); return len(p) == 1 && p[0].Done > 0 })
	if p := b.FetchProgress()[0]; !p.Background || p.Size != m.TotalSize() {
		t.Errorf("FetchProgress() = %+v, want a background fetch of the whole content", p)
	}
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	go func() { done <- b.Fetch(ctx, newRequest(false)) }()
	wait.For(t, "the fetch to get foreground priority", func() bool { p := b.FetchProgress(); return len(p) == 1 && !p[0].Background })
	cancelFirst()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("the canceled Fetch() returned %v, want context.Canceled", err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	b.checkHasContent(m)
}
