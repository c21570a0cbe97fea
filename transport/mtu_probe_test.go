package transport

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"golang.org/x/sys/unix"
)

// TestMTUProbeDetectsPathThatDropsLargeSegments puts a server behind a simulated tunnel, which
// drops connections whose TCP segments are too large.
func TestMTUProbeDetectsPathThatDropsLargeSegments(t *testing.T) {
	for _, c := range []struct {
		what    string
		carries int // maximum segment size in bytes
		want    bool
	}{{"a tunnel", 1400, true}, {"a network as wide as the hosts'", 1 << 20, false}, {"nothing gets through", 0, false}} {
		s := httptest.NewUnstartedServer(http.NotFoundHandler())
		s.Listener = mtuLimitedListener{s.Listener, c.carries}
		s.EnableHTTP2 = true
		s.StartTLS()
		if got := isMTUBlackHole(t.Context(), s.Listener.Addr().String(), "h2"); got != c.want {
			t.Errorf("%s: isMTUBlackHole() = %v, want %v", c.what, got, c.want)
		}
		s.Close()
	}
	if isMTUBlackHole(t.Context(), "127.0.0.1:1", "h2") {
		t.Error("isMTUBlackHole() for a closed port = true, want false")
	}
}

type mtuLimitedListener struct {
	net.Listener
	carries int
}

func (t mtuLimitedListener) Accept() (net.Conn, error) {
	for {
		conn, err := t.Listener.Accept()
		if err != nil {
			return nil, err
		}
		raw, err := conn.(*net.TCPConn).SyscallConn()
		if err != nil {
			return nil, err
		}
		size := 0
		if err := raw.Control(func(fd uintptr) { size, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) }); err != nil {
			return nil, err
		}
		if size <= t.carries {
			return conn, nil
		}
		_ = conn.Close()
	}
}
