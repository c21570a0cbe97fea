package raftrecovery

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// restartedGate is the gate of server "a", which has not yet heard from voters "b" and "c".
type restartedGate struct {
	*ElectionGate
	in  chan raft.RPC
	out <-chan raft.RPC
}

func newRestartedGate(t *testing.T) restartedGate {
	g := restartedGate{ElectionGate: NewElectionGate(), in: make(chan raft.RPC)}
	t.Cleanup(g.Close)
	g.Enforce(NewRejoin("a", []string{"b", "c"}, time.Second, time.Minute), func() LogPosition { return LogPosition{} })
	g.out = g.Consumer(g.in)
	return g
}

// sendEntries sends an AppendEntries RPC with n entries and returns the channel for its response.
func (g restartedGate) sendEntries(term uint64, n int) <-chan raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	g.in <- raft.RPC{Command: &raft.AppendEntriesRequest{Term: term, Entries: make([]*raft.Log, n)}, RespChan: response}
	return response
}

// hasForwardedRPC reports whether the gate has an RPC for Raft.
func (g restartedGate) hasForwardedRPC() bool {
	synctest.Wait()
	select {
	case <-g.out:
		return true
	default:
		return false
	}
}

func TestRecoveringServerRejectsEntriesFromDeposedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newRestartedGate(t)
		response := g.sendEntries(5, 1)
		g.RecordPeerStatus("b", PeerStatus{Term: 5})
		if g.hasForwardedRPC() {
			t.Fatal("the election gate forwarded entries before all voters responded, want them held back")
		}
		if g.sendEntries(5, 0); !g.hasForwardedRPC() {
			t.Fatal("the election gate held back a heartbeat, want it forwarded")
		}
		g.RecordPeerStatus("c", PeerStatus{Term: 6})
		if got := (<-response).Response.(*raft.AppendEntriesResponse); got.Success || got.Term != 6 {
			t.Errorf("response to the deposed leader's entries = %+v, want a rejection with term 6", got)
		}
		if g.sendEntries(6, 1); !g.hasForwardedRPC() {
			t.Error("the election gate held back the current leader's entries, want them forwarded")
		}
	})
}

func TestRecoveringServerAcceptsEntriesAfterPeerTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newRestartedGate(t)
		g.RecordPeerStatus("b", PeerStatus{Term: 5})
		response := g.sendEntries(5, 1)
		select {
		case <-g.out: // The fake clock advances to the timeout.
		case r := <-response:
			t.Fatalf("the election gate responded %+v, want the entries forwarded after the peer timeout", r.Response)
		}
	})
}
