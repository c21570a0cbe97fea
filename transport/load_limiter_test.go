package transport_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// TestLoadLimiterLetsOtherGoroutinesRun makes thousands of limited goroutines runnable at once. An
// unrelated goroutine must get to run again after only a few of them have run.
func TestLoadLimiterLetsOtherGoroutinesRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const crowd, fewMost = 10_000, 200
	var (
		port         transport.Port
		worked       atomic.Int64
		stand, ended sync.WaitGroup
		begin        = make(chan struct{})
	)
	stand.Add(crowd)
	for range crowd {
		ended.Go(func() {
			stand.Done()
			<-begin
			port.ThrottleAgentSend()
			worked.Add(1)
		})
	}
	stand.Wait()
	close(begin)
	longest := int64(0)
	for seen := int64(0); seen < crowd; runtime.Gosched() {
		now := worked.Load()
		longest, seen = max(longest, now-seen), now
	}
	ended.Wait()
	if longest > fewMost {
		t.Errorf("%d of the crowd worked in a row, want at most %d", longest, fewMost)
	}
}

// TestLoadLimiterAppliesOnlyToAgentMessages checks that messages from agents pass through the limiter, and
// that Raft traffic and user requests never wait behind them.
func TestLoadLimiterAppliesOnlyToAgentMessages(t *testing.T) {
	authority := newCA(t, cluster)
	for _, c := range []struct {
		role  pb.MemberRole
		alpn  string
		turns int
	}{{agent, transport.ProtoGRPC, 1}, {server, transport.ProtoRaft, 0}, {user, transport.ProtoGRPC, 0}} {
		p := openPort(t, member(t, authority, server, "s-1"))
		l := p.Listener(c.alpn)
		conn, err := transport.Dial(t.Context(), p.Addr().String(), c.alpn, member(t, authority, c.role, "other"), server)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write([]byte("a line\n")); err != nil {
			t.Fatal(err)
		}
		accepted, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := hello(accepted); err != nil || transport.MessagesBegun(p) != c.turns {
			t.Errorf("%v over %s: %d turns, want %d; %v", c.role, c.alpn, transport.MessagesBegun(p), c.turns, err)
		}
	}
}
