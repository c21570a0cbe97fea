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
		if got := all[inode(t, far)]; got.Received != 50_000 || got.Sent > 1 {
			t.Errorf("%s: the far end has %+v", addr, got)
		}
		if got := all[inode(t, near)]; got.Received != 0 || got.Sent < 1 || got.Sent > 50_001 {
			t.Errorf("%s: the near end has %+v", addr, got) // An ACK may still be in flight.
		}
	}
}

func inode(t *testing.T, c net.Conn) uint64 {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var st syscall.Stat_t
	if cerr := raw.Control(func(fd uintptr) { err = syscall.Fstat(int(fd), &st) }); cerr != nil || err != nil {
		t.Fatal(cerr, err)
	}
	return st.Ino
}
