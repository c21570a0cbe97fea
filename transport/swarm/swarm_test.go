package swarm_test

import (
	"context"
	"errors"
	"testing"

	"llmos/transport/swarm"
)

func TestFetchCopiesFilesWithAndWithoutEncryption(t *testing.T) {
	for name, key := range map[string][]byte{"sealed": contentKey, "with checksums": nil} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.key = key
			a, b := r.node("n-a"), r.node("n-b")
			files := map[string][]byte{"model.safetensors": safetensors(weights(5<<20+4, 1)), "noise": noise(3<<20+17, 1), "empty": nil, "deep/er/one": []byte("x")}
			for i := range 200 {
				files["many/"+string(rune('a'+i%26))+string(rune('a'+i/26))] = noise(i*50+1, uint64(i))
			}
			m := a.add("step-1", files)
			if err := b.fetch(m.Digest(), a); err != nil {
				t.Fatal(err)
			}
			b.holds(m)
		})
	}
}

// TestNodesRelayContentAlongChainWhileFetching has each node fetch from the previous node, all at
// the same time.
func TestNodesRelayContentAlongChainWhileFetching(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r := newRig(t)
	nodes := []*node{r.node("n-0")}
	m := nodes[0].add("w", map[string][]byte{"model.safetensors": safetensors(weights(24<<20, 2))})
	done := make(chan error)
	for _, id := range []string{"n-1", "n-2", "n-3", "n-4"} {
		before, n := nodes[len(nodes)-1], r.node(id)
		nodes = append(nodes, n)
		go func() { done <- n.fetch(m.Digest(), before) }()
	}
	for range nodes[1:] {
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes[1:] {
		n.holds(m)
	}
}

// TestConcurrentFetchesShareOneTransfer checks that a foreground fetch joins a running background
// fetch of the same content and raises its priority. Canceling one fetch must not affect the other.
func TestConcurrentFetchesShareOneTransfer(t *testing.T) {
	r := newRig(t)
	a, b := r.node("n-a", func(c *swarm.Config) { c.PeerBytesPerSecond = 20 << 20 }), r.node("n-b")
	m := a.add("w", map[string][]byte{"noise": noise(24<<20, 12)})
	order := func(background bool) swarm.FetchRequest {
		return swarm.FetchRequest{Ticket: r.ticket(m.Digest(), b.id), Sources: sources(a), Background: background}
	}
	first, giveUp := context.WithCancel(context.Background())
	done := make(chan error, 2)
	go func() { done <- b.Fetch(first, order(true)) }()
	eventually(t, "the first fetch", func() bool { p := b.FetchProgress(); return len(p) == 1 && p[0].Done > 0 })
	if p := b.FetchProgress()[0]; !p.Background || p.Size != m.TotalSize() {
		t.Errorf("it goes on as %+v", p)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	go func() { done <- b.Fetch(ctx, order(false)) }()
	eventually(t, "the second", func() bool { p := b.FetchProgress(); return len(p) == 1 && !p[0].Background })
	giveUp()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("the first ends with %v", err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	b.holds(m)
}
