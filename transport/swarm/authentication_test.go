package swarm_test

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	unavailableKind   = 4
	requestChunksKind = 5
)

// untaggedFrame returns a control frame without a tag.
func untaggedFrame(kind, count byte) []byte {
	frame := make([]byte, frameHeaderBytes)
	frame[0], frame[8] = kind, count
	recomputeHeaderChecksum(frame)
	return frame
}

// isStandardGCM reports whether the standard library's AES-GCM opens a data frame of content d.
func isStandardGCM(key []byte, d chunk.Digest, frame []byte) bool {
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCM(block)
	_, err := aead.Open(nil, frame[16:28], frame[frameHeaderBytes:], slices.Concat(frame[:16], d[:], make([]byte, len(d))))
	return err == nil
}

// startFetch fetches d from one source in the background. The returned function waits for the fetch
// and fails the test on an error.
func (n *testNode) startFetch(d chunk.Digest, from swarm.Source) (wait func()) {
	ctx, cancel := context.WithTimeout(n.cluster.Context(), fetchTimeout)
	request := swarm.FetchRequest{Ticket: n.cluster.signTicket(d, n.id), Sources: []swarm.Source{from}}
	done := make(chan error, 1)
	go func() { done <- n.Fetch(ctx, request) }()
	return func() {
		n.cluster.Helper()
		defer cancel()
		if err := <-done; err != nil {
			n.cluster.Fatalf("Fetch on %s = %v, want nil", n.id, err)
		}
	}
}

// TestSourceRejectsChangedRequest changes the first request of a fetch. The source must close that
// connection without sending data, and the fetch must complete over the next connection.
func TestSourceRejectsChangedRequest(t *testing.T) {
	for name, change := range map[string]func(frame []byte) []byte{
		"bit flip in the index": func(frame []byte) []byte { frame[4] ^= 1; recomputeHeaderChecksum(frame); return frame },
		"bit flip in the kind":  func(frame []byte) []byte { frame[0] ^= 2; recomputeHeaderChecksum(frame); return frame },
		"bit flip in the tag":   func(frame []byte) []byte { frame[len(frame)-1] ^= 1; return frame },
		"tag removed":           func(frame []byte) []byte { return untaggedFrame(frame[0], 0) },
	} {
		for mode, key := range map[string][]byte{"encrypted": contentKey, "unencrypted": nil} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				r := newTestCluster(t)
				r.key = key
				a, b := r.startNode("n-a"), r.startNode("n-b")
				m := a.addContent("w", map[string][]byte{"noise": randomBytes(1000, 1)})
				var changed atomic.Bool
				var answers atomic.Int64
				w := &tamperingProxy{}
				w.tamperRequest = func(frame []byte) []byte {
					if changed.Swap(true) {
						return frame
					}
					return change(frame)
				}
				w.tamper = func(_ int, frame []byte) ([][]byte, error) {
					if w.conns.Load() == 1 {
						answers.Add(1)
					}
					return [][]byte{frame}, nil
				}
				b.startFetch(m.Digest(), a.sourceViaProxy(w))()
				b.checkHasContent(m)
				if answers.Load() != 0 || w.conns.Load() != 2 {
					t.Errorf("Fetch got %d frames for the changed request and used %d connections, want 0 and 2", answers.Load(), w.conns.Load())
				}
			})
		}
	}
}

// TestForgedUnavailableFrameDoesNotEndFetch inserts a frame that would make the receiver abandon
// its only source.
func TestForgedUnavailableFrameDoesNotEndFetch(t *testing.T) {
	r := newTestCluster(t)
	a, b := r.startNode("n-a"), r.startNode("n-b")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(1000, 1)})
	w := &tamperingProxy{tamper: func(n int, frame []byte) ([][]byte, error) {
		if n == 0 {
			frame = untaggedFrame(unavailableKind, 0)
		}
		return [][]byte{frame}, nil
	}}
	b.startFetch(m.Digest(), a.sourceViaProxy(w))()
	b.checkHasContent(m)
}

// TestRelayForwardsOnlyVerifiedChunks flips bits in chunks before and after a relay, while the last
// node is already waiting for those chunks.
func TestRelayForwardsOnlyVerifiedChunks(t *testing.T) {
	r := newTestCluster(t)
	a, relay, last := r.startNode("n-a"), r.startNode("n-relay"), r.startNode("n-last")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(6<<20, 2)})
	relayStarted, lastWaits := make(chan struct{}), make(chan struct{})
	signalRelayStarted, signalLastWaits := sync.OnceFunc(func() { close(relayStarted) }), sync.OnceFunc(func() { close(lastWaits) })
	var received, forwarded atomic.Int64
	before := &tamperingProxy{tamper: func(_ int, frame []byte) ([][]byte, error) {
		if frame[0] == chunkKind {
			signalRelayStarted()
			select {
			case <-lastWaits:
			case <-t.Context().Done():
			}
			if n := received.Add(1); n == 1 || n == 5 {
				frame[len(frame)/2] ^= 1
			}
		}
		return [][]byte{frame}, nil
	}}
	after := &tamperingProxy{tamperRequest: func(frame []byte) []byte {
		if frame[0] == requestChunksKind {
			signalLastWaits()
		}
		return frame
	}, tamper: func(n int, frame []byte) ([][]byte, error) {
		if !isStandardGCM(contentKey, m.Digest(), frame) {
			t.Errorf("isStandardGCM(frame %d from the relay) = false, want true", n)
		}
		if frame[0] == chunkKind && forwarded.Add(1) == 3 {
			frame[len(frame)/2] ^= 1
		}
		return [][]byte{frame}, nil
	}}
	waitForRelay := relay.startFetch(m.Digest(), a.sourceViaProxy(before))
	<-relayStarted
	last.startFetch(m.Digest(), relay.sourceViaProxy(after))()
	waitForRelay()
	relay.checkHasContent(m)
	last.checkHasContent(m)
	if before.conns.Load() < 2 || after.conns.Load() < 2 {
		t.Errorf("the hops used %d and %d connections, want at least 2 each after a failed tag", before.conns.Load(), after.conns.Load())
	}
}

func TestSourceRejectsOutdatedReceiver(t *testing.T) {
	r := newTestCluster(t)
	a := r.startNode("n-a")
	d := a.addContent("w", map[string][]byte{"noise": randomBytes(1000, 3)}).Digest()
	for name, hello := range map[string]*pb.BulkHello{
		"control tags":  {},
		"sparse deltas": {ControlTags: true, BaseSha256: d[:]},
	} {
		hello.Ticket = r.signTicket(d, "n-b")
		message, err := proto.Marshal(hello)
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = transport.DialBulk(t.Context(), a.addr, r.newCredentials(agentRole, "n-b"), agentRole, a.id, message)
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_OUTDATED {
			t.Errorf("DialBulk() without %s = %v, want an error of the kind OUTDATED", name, err)
		}
	}
}

// TestFetchContinuesWithRotatedKey gives a running fetch a ticket with another key, and then ends
// the connection that uses the first key.
func TestFetchContinuesWithRotatedKey(t *testing.T) {
	r := newTestCluster(t)
	a, b := r.startNode("n-a"), r.startNode("n-b")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(4<<20, 4)})
	newKey := bytes.Repeat([]byte{7}, len(contentKey))
	r.key = newKey
	rotated := r.signTicket(m.Digest(), b.id)
	r.key = contentKey
	var withNewKey atomic.Int64
	w := &tamperingProxy{}
	w.tamper = func(n int, frame []byte) ([][]byte, error) {
		if n == 2 {
			b.UpdateSources(m.Digest(), []swarm.Source{{NodeID: a.id, Addr: w.Addr().String()}}, rotated)
			return nil, errProxyClosed
		}
		if isStandardGCM(newKey, m.Digest(), frame) {
			withNewKey.Add(1)
		}
		return [][]byte{frame}, nil
	}
	b.startFetch(m.Digest(), a.sourceViaProxy(w))()
	b.checkHasContent(m)
	if withNewKey.Load() == 0 {
		t.Error("Fetch received 0 frames with the new key, want at least 1")
	}
}
