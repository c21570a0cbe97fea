package procfs

import (
	"io"
	"net"
	"syscall"
	"testing"
)

// TestSockDiagReportsTCPByteCounts checks the byte counts of both ends of a TCP connection, over
// IPv4 and IPv6.
func TestSockDiagReportsTCPByteCounts(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Log(err)
			continue
		}
		defer l.Close()
		near, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer near.Close()
		far, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer far.Close()
		if _, err := near.Write(make([]byte, 50_000)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(far, make([]byte, 50_000)); err != nil {
			t.Fatal(err)
		}
		all, err := TCPConnBytes()
		if err != nil {
			t.Fatal(err)
		}
		if got := all[socketInode(t, far)]; got.Received != 50_000 || got.Sent > 1 {
			t.Errorf("%s: the receiving socket has the counters %+v, want 50000 bytes received and at most 1 sent", addr, got)
		}
		if got := all[socketInode(t, near)]; got.Received != 0 || got.Sent < 1 || got.Sent > 50_001 {
			t.Errorf("%s: the sending socket has the counters %+v, want 0 bytes received and 1 to 50001 sent", addr, got) // An ACK may still be in flight.
		}
	}
}

func socketInode(t *testing.T, c net.Conn) uint64 {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var st syscall.Stat_t
	if cerr := raw.Control(func(fd uintptr) { err = syscall.Fstat(int(fd), &st) }); cerr != nil || err != nil {
		t.Fatalf("Fstat() of the socket failed: %v, %v", cerr, err)
	}
	return st.Ino
}
