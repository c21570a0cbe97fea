package daemonutil

import (
	"context"
	"net"
	"path/filepath"
	"runtime"
	"testing"
)

// fakeDaemon is a fake daemon that is ready immediately and runs until its context is canceled.
type fakeDaemon struct{ ready chan struct{} }

func (p fakeDaemon) Ready() <-chan struct{} { return p.ready }

func (p fakeDaemon) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

// TestServeSendsSystemdNotifications checks that Serve sends the sd_notify messages that a unit
// with Type=notify expects.
func TestServeSendsSystemdNotifications(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	p := fakeDaemon{ready: make(chan struct{})}
	close(p.ready)
	buf := make([]byte, 64)
	for range 100 { // repeat, because the goroutines race to see the shutdown
		ctx, cancel := context.WithCancel(t.Context())
		if err := RunWithSystemdNotify(ctx, path, p, func() { cancel(); runtime.Gosched() }); err != nil {
			t.Fatal(err)
		}
		notifySystemd(path, "nothing more") // This sentinel keeps the read from blocking if a message is missing.
		for _, want := range []string{"READY=1", "STOPPING=1", "nothing more"} {
			n, err := socket.Read(buf)
			if err != nil || string(buf[:n]) != want {
				t.Fatalf("the systemd socket received %q, %v; want %q", buf[:n], err, want)
			}
		}
	}
}
