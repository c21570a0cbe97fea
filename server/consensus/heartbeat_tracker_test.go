package consensus

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// newPlaintextTransport returns a Transport that listens on loopback without TLS and connects to
// its only peer with dial.
func newPlaintextTransport(t *testing.T, isLeader *atomic.Bool, dial func(context.Context) (net.Conn, error)) *Transport {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := newTransport(transportConfig{ServerID: "a", Listener: l, Advertise: l.Addr().String(),
		Dial:   func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		Locate: func(string) (string, bool) { return "b:1", true }}, hclog.NewNullLogger(), func(uint64) bool { return isLeader.Load() })
	t.Cleanup(func() { _ = w.Close() })
	return w
}

var (
	heartbeatRequest = &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("a")}, Term: 7}
	entriesRequest   = &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("a")}, Term: 7, PrevLogEntry: 3, PrevLogTerm: 7}
)

// TestReplicationPausesUntilPeerAnswersHeartbeat checks that log entries for an unreachable server
// are delayed, so that the Raft library's retry backoff does not grow. The entries are sent as soon
// as a heartbeat succeeds.
func TestReplicationPausesUntilPeerAnswersHeartbeat(t *testing.T) {
	var up, isLeader atomic.Bool
	isLeader.Store(true)
	answer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	peer := newTransport(transportConfig{Listener: answer, Advertise: answer.Addr().String(),
		Locate: func(string) (string, bool) { return "", false }}, hclog.NewNullLogger(), func(uint64) bool { return true })
	defer peer.Close()
	go func() {
		for rpc := range peer.Consumer() {
			rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
		}
	}()
	w := newPlaintextTransport(t, &isLeader, func(ctx context.Context) (net.Conn, error) {
		if !up.Load() {
			return nil, errors.New("nobody is there")
		}
		return new(net.Dialer).DialContext(ctx, "tcp", answer.Addr().String())
	})
	send := func() chan error {
		done := make(chan error, 1)
		go func() { done <- w.AppendEntries("b", "b:1", entriesRequest, &raft.AppendEntriesResponse{}) }()
		return done
	}
	failHeartbeat := func() {
		t.Helper()
		if err := w.AppendEntries("b", "b:1", heartbeatRequest, &raft.AppendEntriesResponse{}); err == nil {
			t.Fatal("a heartbeat to an unreachable peer succeeded, want an error")
		}
	}
	failHeartbeat()
	held := send()
	for range 3 {
		failHeartbeat()
		select {
		case err := <-held:
			t.Fatalf("AppendEntries() to an unreachable peer returned %v, want it to block until a heartbeat succeeds", err)
		case <-time.After(5 * time.Millisecond):
		}
	}
	up.Store(true)
	start := time.Now()
	if err := w.AppendEntries("b", "b:1", heartbeatRequest, &raft.AppendEntriesResponse{}); err != nil {
		t.Fatal(err)
	}
	if err := <-held; err != nil {
		t.Fatalf("the delayed AppendEntries() returned %v after a successful heartbeat, want nil", err)
	}
	if !w.heartbeats.ackedSince("b", start) || w.heartbeats.ackedSince("b", time.Now()) || w.heartbeats.ackedSince("c", start) {
		t.Error("ackedSince() is wrong, want true only for peer b and a time before the heartbeat")
	}
	up.Store(false)
	w.CloseStreams()
	failHeartbeat()
	held = send()
	isLeader.Store(false) // The server is no longer the leader of this term.
	failHeartbeat()
	if err := <-held; err == nil {
		t.Error("the delayed AppendEntries() succeeded after leadership was lost, want an error")
	}
	isLeader.Store(true)
	failHeartbeat()
	held = send()
	w.abortCalls()
	<-held
	failHeartbeat()
	<-send() // A server that is shutting down does not delay entries.
}
