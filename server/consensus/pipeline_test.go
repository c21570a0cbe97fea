package consensus

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// openPipelineToFakeFollower opens a pipeline to a fake follower that accepts the first
// AppendEntries call and responds to all others with later.
func openPipelineToFakeFollower(t *testing.T, later raft.AppendEntriesResponse) raft.AppendPipeline {
	t.Helper()
	follower, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, neverTimeout, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { follower.Close() })
	go func() {
		for answer := (raft.AppendEntriesResponse{Term: 1, Success: true}); ; answer = later {
			select {
			case call := <-follower.Consumer():
				given := answer
				call.Respond(&given, nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := newTransport(transportConfig{ServerID: "s-1", Listener: l, Advertise: l.Addr().String(),
		Dial: func(ctx context.Context, addr, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
		Locate: func(string) (string, bool) { return string(follower.LocalAddr()), true }}, hclog.NewNullLogger(), func(uint64) bool { return true })
	t.Cleanup(func() { w.Close() })
	p, err := w.AppendEntriesPipeline("s-2", follower.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// TestReplicationPipelineClosesAfterRejectedAppend stops reading responses after a rejection, as
// Raft does. Further sends must return an error instead of blocking forever.
func TestReplicationPipelineClosesAfterRejectedAppend(t *testing.T) {
	for name, refusal := range map[string]raft.AppendEntriesResponse{"another log": {Term: 1}, "a newer term": {Term: 2, Success: true}} {
		t.Run(name, func(t *testing.T) {
			p := openPipelineToFakeFollower(t, refusal)
			send := func() error {
				_, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1}, &raft.AppendEntriesResponse{})
				return err
			}
			for _, want := range []raft.AppendEntriesResponse{{Term: 1, Success: true}, refusal} {
				if err := send(); err != nil {
					t.Fatal(err)
				}
				if got := (<-p.Consumer()).Response(); got.Term != want.Term || got.Success != want.Success {
					t.Fatalf("pipeline response = %+v, want %+v", got, want)
				}
			}
			for sent := 0; send() == nil; sent++ {
				if sent > 2 {
					t.Fatal("the pipeline accepted more than 3 AppendEntries() calls after a rejection, want an error")
				}
			}
		})
	}
}
