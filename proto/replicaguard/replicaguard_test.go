package replicaguard

import (
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
)

// startGuard runs a guard whose task listens only on port 80, where it sends "hello".
func startGuard(t *testing.T, key string) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	connect := func(port int) (net.Conn, error) {
		if port != 80 {
			return nil, syscall.ECONNREFUSED
		}
		task, _ := net.Pipe()
		return task, nil
	}
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			if _, err := Accept(client, []byte(key), connect); err == nil {
				_, _ = io.WriteString(client, "hello")
			}
			_ = client.Close()
		}
	}()
	return l.Addr().String()
}

func TestHandshake(t *testing.T) {
	guard := startGuard(t, "right")
	for _, c := range []struct {
		key  string
		port int
		want error
	}{{"right", 80, nil}, {"right", 81, syscall.ECONNREFUSED}, {"wrong", 80, ErrUnavailable}, {"wrong", 81, ErrUnavailable}} {
		conn, err := Dial(t.Context(), &net.Dialer{}, guard, []byte(c.key), fmt.Sprint("replica:", c.port))
		if !errors.Is(err, c.want) {
			t.Errorf("Dial() with key %q to port %d returned %v, want %v", c.key, c.port, err, c.want)
		}
		if err != nil {
			continue
		}
		if data, err := io.ReadAll(conn); string(data) != "hello" {
			t.Errorf("the connection has the data %q and the error %v, want the task's greeting", data, err)
		}
		_ = conn.Close()
	}
}
