package swarm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"testing"

	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// moved returns a later version of bf16 weights in which some values have changed by one unit in
// the last place. The argument every is the interval between changed values.
func moved(data []byte, every int) []byte {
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
	r := newRig(t)
	slow := func(c *swarm.Config) { c.PeerBytesPerSecond = 30e6 } // Deltas are not worthwhile on a fast connection.
	a, b, c, d := r.node("n-a", slow), r.node("n-b", slow), r.node("n-c"), r.node("n-d")
	before := weights(12<<20, 11)
	old := a.add("step-1", map[string][]byte{"w.safetensors": safetensors(before), "n": []byte("1")})
	next := a.add("step-2", map[string][]byte{"w.safetensors": safetensors(moved(before, 10)), "n": []byte("2")})
	for _, n := range []*node{b, c} {
		if err := n.fetch(old.Digest(), a); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	pass := func(_ int, frame []byte) ([][]byte, error) { return [][]byte{frame}, nil }
	fromA, fromB, fromC := &wire{harm: pass}, &wire{harm: pass}, &wire{harm: pass}
	fetch := func(n *node, from swarm.Source, base chunk.Digest) error {
		return n.Fetch(ctx, swarm.FetchRequest{Ticket: r.ticket(next.Digest(), n.id, old.Digest()), Sources: []swarm.Source{from}, Base: base})
	}
	done := make(chan error)
	go func() { done <- fetch(b, a.through(fromA), old.Digest()) }()
	eventually(t, "the first node's fetch", func() bool { return b.store.Has(next.Digest()) || len(b.FetchProgress()) > 0 })
	go func() { done <- fetch(c, b.through(fromB), old.Digest()) }()
	go func() { done <- fetch(d, b.through(fromC), old.Digest()) }() // Node d lacks the checkpoint that the delta is based on.
	for range 3 {
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range []*node{b, c, d} {
		n.holds(next)
	}
	size := next.TotalSize()
	if got := fromA.bytes.Load(); got > size/3 {
		t.Errorf("%d bytes came for a tenth of %d that had changed", got, size)
	}
	if got := fromB.bytes.Load(); got > size/3 {
		t.Errorf("%d bytes were passed on for a tenth of %d that had changed", got, size)
	}
	if got := fromC.bytes.Load(); got < size/3 {
		t.Errorf("%d bytes came for %d to a node that has nothing of it", got, size)
	}
}
