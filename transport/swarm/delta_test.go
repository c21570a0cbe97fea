package swarm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"testing"

	"llmos/test/harness/wait"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// perturbWeights returns a later version of bf16 weights in which some values have changed by one
// unit in the last place. The argument every is the interval between changed values.
func perturbWeights(data []byte, every int) []byte {
	out := bytes.Clone(data)
	for i := 0; i+2 <= len(out); i += 2 * every {
		binary.LittleEndian.PutUint16(out[i:], binary.LittleEndian.Uint16(out[i:])+1)
	}
	return out
}

// TestNextCheckpointIsSentAndRelayedAsDelta checks that a node that has the previous checkpoint
// receives only the changes. That node must be able to relay the new checkpoint both to nodes with
// and to nodes without the previous one.
func TestNextCheckpointIsSentAndRelayedAsDelta(t *testing.T) {
	r := newTestCluster(t)
	a, b, c, d := r.startNode("n-a"), r.startNode("n-b"), r.startNode("n-c"), r.startNode("n-d")
	before := randomWeights(12<<20, 11)
	old := a.addContent("step-1", map[string][]byte{"w.safetensors": safetensorsFile(before), "n": []byte("1")})
	next := a.addContent("step-2", map[string][]byte{"w.safetensors": safetensorsFile(perturbWeights(before, 10)), "n": []byte("2")})
	for _, n := range []*testNode{b, c} {
		if err := n.fetchFrom(old.Digest(), a); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	pass := func(_ int, frame []byte) ([][]byte, error) { return [][]byte{frame}, nil }
	fromA, fromB, fromC := &tamperingProxy{tamper: pass}, &tamperingProxy{tamper: pass}, &tamperingProxy{tamper: pass}
	fetch := func(n *testNode, from swarm.Source, base chunk.Digest) error {
		return n.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(next.Digest(), n.id, old.Digest()), Sources: []swarm.Source{from}, Base: base})
	}
	done := make(chan error)
	go func() { done <- fetch(b, a.sourceViaProxy(fromA), old.Digest()) }()
	wait.For(t, "the first node to start its fetch", func() bool { return b.store.Has(next.Digest()) || len(b.FetchProgress()) > 0 })
	go func() { done <- fetch(c, b.sourceViaProxy(fromB), old.Digest()) }()
	go func() { done <- fetch(d, b.sourceViaProxy(fromC), old.Digest()) }() // Node d lacks the checkpoint that the delta is based on.
	for range 3 {
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range []*testNode{b, c, d} {
		n.checkHasContent(next)
	}
	size := next.TotalSize()
	if got := fromA.bytes.Load(); got > size/3 {
		t.Errorf("the source sent %d bytes for content of %d bytes with a tenth changed, want at most a third", got, size)
	}
	if got := fromB.bytes.Load(); got > size/3 {
		t.Errorf("the relay sent %d bytes for content of %d bytes with a tenth changed, want at most a third", got, size)
	}
	if got := fromC.bytes.Load(); got < size/3 {
		t.Errorf("a node without the base received %d bytes for content of %d bytes, want at least a third", got, size)
	}
}
