package consensus

import (
	"context"
	"net"
	"reflect"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestTransportDisablesHeartbeatFastPath checks the workaround for hashicorp/raft#695. The
// heartbeat handler that Raft installs must not reach the network transport, and pre-vote must
// remain supported.
func TestTransportDisablesHeartbeatFastPath(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := newTransport(transportConfig{Listener: l, Advertise: l.Addr().String(),
		Dial: func(ctx context.Context, addr, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
		Locate: func(string) (string, bool) { return l.Addr().String(), true }}, hclog.NewNullLogger(), func(uint64) bool { return true })
	defer w.Close()
	var asRaftSeesIt raft.Transport = w
	asRaftSeesIt.SetHeartbeatHandler(func(raft.RPC) { t.Error("the transport called the heartbeat handler, want the fast path disabled") })
	if f := reflect.ValueOf(w.NetworkTransport).Elem().FieldByName("heartbeatFn"); !f.IsValid() || !f.IsNil() {
		t.Error("NetworkTransport.heartbeatFn is set or no longer exists, want a nil field")
	}
	if _, ok := asRaftSeesIt.(raft.WithPreVote); !ok {
		t.Error("the transport does not implement raft.WithPreVote, want pre-vote support")
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		rpc := <-w.Consumer()
		rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
	}()
	var resp raft.AppendEntriesResponse
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("x")}, Term: 7}
	if err := w.AppendEntries("other", raft.ServerAddress(l.Addr().String()), heartbeat, &resp); err != nil || resp.Term != 7 {
		t.Fatalf("AppendEntries() for a heartbeat = %+v, %v, want term 7", resp, err)
	}
	<-done
}
