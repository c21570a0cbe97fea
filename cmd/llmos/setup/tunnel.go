package setup

import (
	"context"
	"net"
	"strings"
)

// This file finds the routes from the local machine to the servers.

// HostName returns the name or address that ssh resolves t to, or "" if ssh cannot tell.
func (s *SSH) HostName(ctx context.Context, t Target) string {
	out, _ := s.command(ctx, t, []string{"-G"}).Output()
	for line := range strings.Lines(string(out)) {
		if name, ok := strings.CutPrefix(line, "hostname "); ok {
			return strings.TrimSpace(name)
		}
	}
	return ""
}

// Tunnel forwards a local port to addr through t until ctx is done, and returns the local address.
// The tunnel carries one connection at a time.
func (s *SSH) Tunnel(ctx context.Context, t Target, addr string) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			cmd := s.command(ctx, t, []string{"-W", addr})
			cmd.Stdin, cmd.Stdout = conn, conn
			_ = cmd.Run() // the client sees a closed connection
			conn.Close()
		}
	}()
	return l.Addr().String(), nil
}
