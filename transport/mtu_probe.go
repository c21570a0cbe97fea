package transport

import (
	"context"
	"crypto/tls"
	"net"
	"syscall"
	"time"
)

// This file detects MTU black holes: paths that silently drop full-size packets, such as a tunnel
// or overlay with a smaller MTU than the hosts. On such a path, connections open but stall on the
// first large message.
//
// The probe opens up to two connections and performs only a TLS handshake on each.

const (
	smallSegmentBytes = 1000 // a TCP segment size that all common networks can carry
	mtuProbeTimeout   = 3 * time.Second
)

// isMTUBlackHole reports whether a TLS handshake with addr succeeds only when both sides send small
// packets.
func isMTUBlackHole(ctx context.Context, addr, protocol string) bool {
	return !canHandshakeWithMSS(ctx, addr, protocol, 0) && canHandshakeWithMSS(ctx, addr, protocol, smallSegmentBytes)
}

// canHandshakeWithMSS reports whether a TLS handshake succeeds with TCP segments of at most
// maxSegment bytes. 0 means the system default. The peer's certificate is not verified, because the
// result is used only for diagnosis.
func canHandshakeWithMSS(ctx context.Context, addr, protocol string, maxSegment int) bool {
	ctx, cancel := context.WithTimeout(ctx, mtuProbeTimeout)
	defer cancel()
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		if maxSegment == 0 {
			return nil
		}
		if controlErr := c.Control(func(fd uintptr) { err = setMaxSegment(fd, maxSegment) }); controlErr != nil {
			return controlErr
		}
		return err
	}}
	conn, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	return tls.Client(conn, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}, MinVersion: tls.VersionTLS13}).HandshakeContext(ctx) == nil
}
