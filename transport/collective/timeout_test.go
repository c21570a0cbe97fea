package collective

import (
	"context"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestTimeoutsFollowLostAfter(t *testing.T) {
	t.Setenv("RANK", "0")
	t.Setenv("WORLD_SIZE", "1")
	for lostAfterMS, want := range map[string]time.Duration{"": 2 * time.Minute, "600000": 12 * time.Minute} {
		t.Setenv("LLMOS_LOST_AFTER_MS", lostAfterMS)
		c, err := FromEnv()
		if err != nil {
			t.Fatal(err)
		}
		if c.stallTimeout() != want || c.joinTimeout() != want {
			t.Errorf("LLMOS_LOST_AFTER_MS=%q: the timeouts are %v and %v, want %v", lostAfterMS, c.stallTimeout(), c.joinTimeout(), want)
		}
	}
}

func TestKernelErrorReportsElapsedTime(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ETIMEDOUT, syscall.EHOSTUNREACH} {
		synctest.Test(t, func(t *testing.T) {
			m := newGroup(Config{Job: "charlm-1", Epoch: 1, World: 2, Stall: time.Hour}).newFailureMonitor(opAllReduce, 0)
			<-time.After(25 * time.Second)
			m.reportConnError(&peerConn{rank: 1}, os.NewSyscallError("read", errno))
			want := "rank 1 of job charlm-1 (epoch 1) became unreachable during all-reduce 0: " +
				"the connection failed after 25s: read: " + errno.Error()
			if err := m.rootCause(); err == nil || err.Error() != want {
				t.Errorf("rootCause() = %v, want %q", err, want)
			}
		})
	}
}

// idleListener accepts no connection. It uses no socket, so it works with the clock of synctest.
type idleListener struct {
	net.Listener
	ctx context.Context
}

func (l idleListener) Accept() (net.Conn, error) {
	<-l.ctx.Done()
	return nil, net.ErrClosed
}

func (idleListener) Close() error { return nil }

func TestJoinReportsElapsedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		c := Config{Job: "charlm-1", Epoch: 1, World: 2, MasterAddr: "127.0.0.1", Key: testKey(7), Stall: time.Hour}
		c.Listener = idleListener{ctx: ctx}
		_, err := Join(ctx, c)
		want := "rank 0 cannot join job charlm-1 (epoch 1): ranks [1] did not connect within 10m0s"
		if err == nil || err.Error() != want {
			t.Errorf("Join() returned %v, want %q", err, want)
		}
	})
}
