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
	const numGoroutines, maxInARow = 10_000, 200
	var (
		port         transport.Port
		worked       atomic.Int64
		stand, ended sync.WaitGroup
		begin        = make(chan struct{})
	)
	stand.Add(numGoroutines)
	for range numGoroutines {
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
	for seen := int64(0); seen < numGoroutines; runtime.Gosched() {
		now := worked.Load()
		longest, seen = max(longest, now-seen), now
	}
	ended.Wait()
	if longest > maxInARow {
		t.Errorf("%d limited goroutines ran before an unrelated goroutine ran again, want at most %d", longest, maxInARow)
	}
}

// TestLoadLimiterAppliesOnlyToAgentMessages checks that messages from agents pass through the
// limiter, and that Raft traffic and user requests never wait behind them.
func TestLoadLimiterAppliesOnlyToAgentMessages(t *testing.T) {
	authority := newCA(t, testClusterID)
	for _, c := range []struct {
		role  pb.MemberRole
		alpn  string
		turns int
	}{{agentRole, transport.ProtoGRPC, 1}, {serverRole, transport.ProtoRaft, 0}, {userRole, transport.ProtoGRPC, 0}} {
		p := openPort(t, newMemberCredentials(t, authority, serverRole, "s-1"))
		l := p.Listener(c.alpn)
		conn, err := transport.Dial(t.Context(), p.Addr().String(), c.alpn, newMemberCredentials(t, authority, c.role, "other"), serverRole)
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
		if _, err := readGreeting(accepted); err != nil || transport.NumAdmittedMessages(p) != c.turns {
			t.Errorf("role %v over %s: the limiter admitted %d messages, want %d (read error %v)", c.role, c.alpn, transport.NumAdmittedMessages(p), c.turns, err)
		}
	}
}
