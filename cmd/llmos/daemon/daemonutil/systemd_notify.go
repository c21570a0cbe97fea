package daemonutil

import (
	"context"
	"net"
	"strings"
)

// This file reports the state of a server, an agent or a gateway to systemd.

// NotifySocketEnvVar names the environment variable that holds systemd's notification socket.
const NotifySocketEnvVar = "NOTIFY_SOCKET"

// notifySystemd sends a state such as READY=1 to socket, as sd_notify(3) does. It does nothing if
// socket is empty.
func notifySystemd(socket, state string) {
	if socket == "" {
		return
	}
	if strings.HasPrefix(socket, "@") {
		socket = "\x00" + socket[1:]
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return // systemd detects a missing notification by timeout
	}
	defer conn.Close()
	_, _ = conn.Write([]byte(state))
}

// Runner is a long-running component, such as a server, an agent or a gateway.
type Runner interface {
	Run(ctx context.Context) error
	Ready() <-chan struct{}
}

// RunWithSystemdNotify runs r until ctx is canceled, and sends READY=1 and STOPPING=1 to socket. It
// calls onReady when r is ready.
func RunWithSystemdNotify(ctx context.Context, socket string, r Runner, onReady func()) error {
	stop := make(chan struct{})
	notified := make(chan struct{})
	go func() {
		defer close(notified)
		select {
		case <-r.Ready():
			notifySystemd(socket, "READY=1")
			onReady()
		case <-stop:
			return
		}
		select {
		case <-ctx.Done():
		case <-stop:
		}
		if ctx.Err() != nil { // select may pick stop even though ctx is canceled too
			notifySystemd(socket, "STOPPING=1")
		}
	}()
	err := r.Run(ctx)
	close(stop)
	<-notified
	return err
}
