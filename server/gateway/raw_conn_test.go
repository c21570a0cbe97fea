package gateway

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// newConnPair returns both ends of a TCP connection. The first uses the gateway's raw connection
// wrapper, and the second is a plain net.TCPConn.
func newConnPair(t *testing.T) (net.Conn, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close(); far.Close() })
	return newRawConn(near), far.(*net.TCPConn)
}

// TestRawConnTransfersLargeDataInBothDirections echoes more data than the socket buffers can hold,
// and then expects EOF.
func TestRawConnTransfersLargeDataInBothDirections(t *testing.T) {
	near, far := newConnPair(t)
	sent := make([]byte, 32<<20)
	rand.Read(sent)
	go func() { _, _ = io.CopyN(far, far, int64(len(sent))); far.Close() }()
	wrote := make(chan error, 1)
	go func() { _, err := near.Write(sent); wrote <- err }()
	got, err := io.ReadAll(near)
	if err = errors.Join(err, <-wrote); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("the connection echoed %d of %d bytes (equal: %v, error: %v), want identical data and no error",
			len(got), len(sent), bytes.Equal(got, sent), err)
	}
}

// TestRawConnReturnsSameErrorsAsNetConn checks the timeout, close and reset errors, which the
// gateway uses to decide whether it can retry a request.
func TestRawConnReturnsSameErrorsAsNetConn(t *testing.T) {
	for want, cause := range map[error]func(near net.Conn, far *net.TCPConn){
		os.ErrDeadlineExceeded: func(near net.Conn, _ *net.TCPConn) { _ = near.SetReadDeadline(time.Unix(1, 0)) },
		net.ErrClosed:          func(near net.Conn, _ *net.TCPConn) { near.Close() },
		syscall.ECONNRESET:     func(_ net.Conn, far *net.TCPConn) { _ = far.SetLinger(0); far.Close() },
	} {
		near, far := newConnPair(t)
		cause(near, far)
		var op *net.OpError
		if n, err := near.Read(make([]byte, 1)); n != 0 || !errors.Is(err, want) || !errors.As(err, &op) || op.Op != "read" {
			t.Errorf("Read() = %d, %v, want 0 and a read OpError that wraps %v", n, err, want)
		}
	}
}
