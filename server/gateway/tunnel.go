package gateway

import (
	"io"
	"net"
	"time"

	"llmos/server/gateway/http1"
)

// tunnelUpgraded copies bytes in both directions between the client and the replica after a
// protocol upgrade, such as WebSocket. It returns once one side has closed and the other side has
// had time to finish.
func (ex *exchange) tunnelUpgraded(l *upstreamConn) error {
	c := ex.c
	b := append(c.out[:0], "HTTP/1.1 "...)
	b = append(b, l.resp.StatusLine...)
	b = append(b, "\r\nConnection: Upgrade\r\n"...)
	for _, f := range l.resp.Fields {
		if f.Kind == http1.FieldUpgrade || !http1.HopByHopKinds.Has(f.Kind) && f.Kind != http1.FieldRequestID {
			b = http1.AppendField(b, f.Name, f.Value)
		}
	}
	b = append(c.appendRequestID(b), "\r\n"...)
	c.out = append(b, l.buf[l.r:l.w]...) // the replica may have sent data after the head
	l.resp.Close, ex.responseStarted, ex.status = true, true, l.resp.Status
	c.stopDisconnectWatch()
	if c.isDisconnected() || c.write(c.out) != nil {
		return errClientGone
	}
	if _, err := l.nc.Write(c.buf[c.r:c.w]); err != nil {
		return errClientGone
	}
	c.r, c.w = 0, 0
	for _, nc := range []net.Conn{c.nc, l.nc} {
		_ = nc.SetDeadline(time.Time{})
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyAndHalfClose(l.nc, c.nc)
	}()
	copyAndHalfClose(c.nc, l.nc)
	<-done
	return errClientGone
}

// copyAndHalfClose copies from one connection to the other until EOF, and then half-closes the
// destination. The opposite direction has lingerTimeout to finish.
func copyAndHalfClose(to, from net.Conn) {
	_, err := io.Copy(to, from)
	half, ok := to.(interface{ CloseWrite() error })
	if err != nil || !ok || half.CloseWrite() != nil {
		_ = to.SetReadDeadline(expiredDeadline)
		return
	}
	_ = to.SetReadDeadline(time.Now().Add(lingerTimeout))
}
