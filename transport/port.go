package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sort"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// Port is a process's single TCP port and the UDP socket with the same port number. TCP connections
// are routed by ALPN. Only protocols that have a Listener are offered to clients.
type Port struct {
	// OnRejectedCertificate, if not nil, receives the IP address of each client that presented a
	// certificate and failed the handshake. Set it before calling Serve.
	OnRejectedCertificate func(host string)

	log   *slog.Logger
	creds *Credentials
	tcp   *net.TCPListener
	udp   *net.UDPConn

	accept       func() (*net.TCPConn, error) // tcp.AcceptTCP; replaced in tests to inject errors
	closed       chan struct{}
	handshakeWG  sync.WaitGroup // handshakes in progress
	protos       atomic.Pointer[[]string]
	servesHTTP   atomic.Bool                // true while a ProtoHTTP listener exists
	publicWebTLS atomic.Pointer[tls.Config] // set by SetPublicWebCertificate
	rejectionLog rejectionLogLimiter

	handshakeLimiter loadLimiter // paces TLS handshakes of gRPC clients
	messageLimiter   loadLimiter // paces messages to and from agents

	mu        sync.Mutex
	listeners map[string]*protocolListener
	// conns maps each open raw connection to the peer's certificate. The certificate is nil during
	// the handshake and for anonymous peers.
	conns             map[net.Conn]*x509.Certificate
	anonymousConns    int
	anonymousWebConns int
	handshakes        int
	handshakesByIP    map[string]int // handshakes in progress by remote IP
}

// Listen binds addr (host:port) for TCP and UDP. Port 0 selects a number that is free for both.
// Connections are accepted once Serve is running. A bind error is returned as a fault.
func Listen(addr string, creds *Credentials, log *slog.Logger) (*Port, error) {
	tcp, udp, err := bindWithRetry(addr)
	if err != nil {
		return nil, err
	}
	// The kernel may grant a smaller buffer. Bursts then drop packets, which gossip tolerates.
	_ = udp.SetReadBuffer(udpBufferBytes)
	p := &Port{log: log, creds: creds, tcp: tcp, udp: udp, accept: tcp.AcceptTCP, closed: make(chan struct{}),
		listeners: map[string]*protocolListener{}, conns: map[net.Conn]*x509.Certificate{}, handshakesByIP: map[string]int{}}
	p.updateOfferedProtocols()
	return p, nil
}

// CheckCanListen returns the error that Listen would return for addr now, or nil. Call it before a
// step that cannot be undone if the port turns out to be in use, such as consuming a join token.
func CheckCanListen(addr string) error {
	tcp, udp, err := bindWithRetry(addr)
	if err != nil {
		return err
	}
	return errors.Join(tcp.Close(), udp.Close())
}

func bindWithRetry(addr string) (*net.TCPListener, *net.UDPConn, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot listen on %q: %w", addr, err).
			Hint("use HOST:PORT, such as 0.0.0.0:7300")
	}
	var last error
	for range maxBindAttempts {
		tcp, udp, err := bindTCPAndUDP(addr)
		if err == nil {
			return tcp, udp, nil
		}
		last = err
		if port != "0" && port != "" {
			break
		}
	}
	if errors.Is(last, syscall.EADDRINUSE) {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot listen on %s: %w", addr, last).
			Hint("stop the program that is using the port, or choose another port")
	}
	return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot listen on %s: %w", addr, last).
		Hint("use an address of this host and a port that this user is allowed to bind")
}

func bindTCPAndUDP(addr string) (*net.TCPListener, *net.UDPConn, error) {
	ta, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, nil, err
	}
	tcp, err := net.ListenTCP("tcp", ta)
	if err != nil {
		return nil, nil, err
	}
	udp, err := net.ListenUDP("udp", &net.UDPAddr{IP: ta.IP, Zone: ta.Zone, Port: tcp.Addr().(*net.TCPAddr).Port})
	if err != nil {
		_ = tcp.Close()
		return nil, nil, err
	}
	return tcp, udp, nil
}

// Addr returns the bound address, including the selected port number.
func (p *Port) Addr() *net.TCPAddr { return p.tcp.Addr().(*net.TCPAddr) }

// PacketConn returns the UDP socket, which is reserved for gossip. Port.Close closes the socket.
func (p *Port) PacketConn() net.PacketConn { return p.creds.network.WrapPacketConn(p.udp) }

// Listener returns the listener for an ALPN protocol, creating the listener on first use. Accepted
// connections are verified and have type *Conn. Closing the listener stops only that protocol, and
// a later call creates a new listener.
func (p *Port) Listener(alpn string) net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l, ok := p.listeners[alpn]; ok {
		return l
	}
	l := &protocolListener{port: p, alpn: alpn, queue: make(chan *Conn, acceptQueueSize), done: make(chan struct{})}
	select {
	case <-p.closed:
		l.stop()
	default:
		p.listeners[alpn] = l
		p.updateOfferedProtocols()
	}
	return l
}

// updateOfferedProtocols rebuilds the ALPN list for new handshakes. The caller must hold p.mu
// unless p is not shared yet.
func (p *Port) updateOfferedProtocols() {
	protos := make([]string, 0, len(p.listeners))
	for alpn := range p.listeners {
		if alpn != ProtoHTTP {
			protos = append(protos, alpn)
		}
	}
	p.servesHTTP.Store(len(protos) < len(p.listeners))
	sort.Strings(protos)
	p.protos.Store(&protos)
}

// Serve accepts connections until Close is called and then returns nil. Accept errors, such as too
// many open files, are logged and retried with backoff.
func (p *Port) Serve() error {
	retry := backoff.New(minAcceptDelay, maxAcceptDelay)
	for {
		raw, err := p.accept()
		if err == nil {
			retry.Reset()
			p.admitConn(raw)
			continue
		}
		select {
		case <-p.closed:
			return nil
		default:
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept on %s: %w", p.tcp.Addr(), err)
		}
		delay := retry.Next()
		p.log.Warn("failed to accept a connection; retrying", "error", err, "wait", delay)
		select {
		case <-p.closed:
			return nil
		case <-time.After(delay):
		}
	}
}

// admitConn starts the TLS handshake for raw, or closes raw if a handshake or connection limit is
// reached.
func (p *Port) admitConn(raw net.Conn) {
	from := remoteIP(raw)
	p.mu.Lock()
	reason := ""
	select {
	case <-p.closed:
		reason = "the port is closed"
	default:
		switch {
		case p.handshakes >= maxHandshakes:
			reason = "too many handshakes in progress"
		case p.handshakesByIP[from] >= maxHandshakesPerAddress:
			reason = "too many handshakes in progress from this address"
		case len(p.conns) >= maxConnections:
			reason = "too many open connections"
		}
	}
	if reason != "" {
		p.mu.Unlock()
		_ = raw.Close()
		p.logRejection(raw, errors.New(reason))
		return
	}
	p.handshakes++
	p.handshakesByIP[from]++
	p.conns[raw] = nil
	p.handshakeWG.Add(1)
	p.mu.Unlock()
	go p.handshakeAndRoute(raw, from)
}

func (p *Port) handshakeAndRoute(raw net.Conn, from string) {
	defer p.handshakeWG.Done()
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	web := false
	conn := tls.Server(raw, p.handshakeTLSConfig(&web))
	if err := conn.HandshakeContext(ctx); err != nil {
		if p.OnRejectedCertificate != nil && len(conn.ConnectionState().PeerCertificates) > 0 && !isConnClosedError(err) && ctx.Err() == nil {
			p.OnRejectedCertificate(from)
		}
		drainBeforeClose(raw, err)
		p.releaseHandshakeSlot(from)
		_ = raw.Close()
		p.untrackConn(raw)
		p.logRejection(raw, err)
		return
	}
	// Release the slot before routing, because a client can dial again as soon as it has a response.
	p.releaseHandshakeSlot(from)
	c := newConn(conn)
	c.onClose = func() { p.untrackConn(raw) }
	alpn := c.ConnectionState().NegotiatedProtocol
	if web {
		alpn = ProtoHTTP
	}
	if err := p.routeToListener(c, raw, alpn); err != nil {
		_ = c.Close()
		p.logRejection(raw, err)
	}
}

// releaseHandshakeSlot frees the slot that admitConn reserved for a connection from ip.
func (p *Port) releaseHandshakeSlot(ip string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handshakes--
	p.handshakesByIP[ip]--
	if p.handshakesByIP[ip] == 0 {
		delete(p.handshakesByIP, ip)
	}
}

// drainBeforeClose reads pending data after a failed handshake so that the TLS alert reaches the
// client. Closing a socket with unread data would reset the connection and discard the alert.
func drainBeforeClose(raw net.Conn, err error) {
	if isConnClosedError(err) || errors.Is(err, context.DeadlineExceeded) {
		return
	}
	_ = closeWrite(raw)
	_ = raw.SetReadDeadline(time.Now().Add(lingerTimeout))
	_, _ = io.CopyN(io.Discard, raw, maxLingerBytes)
}

// routeToListener queues c on the listener for its protocol. On error, the caller must close c.
func (p *Port) routeToListener(c *Conn, raw net.Conn, alpn string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	l, ok := p.listeners[alpn]
	if !ok {
		return fmt.Errorf("this port does not serve the protocol %s", alpn)
	}
	if c.authenticated {
		// CloseUntrustedConns skips a connection until its certificate is recorded here.
		leaf := c.ConnectionState().PeerCertificates[0]
		if !p.creds.certs.Load().hasIssuerOf(leaf) {
			return errors.New("the CA of the peer's certificate was removed during the handshake")
		}
		p.conns[raw] = leaf
		if alpn == ProtoGRPC && c.peer.Role == pb.MemberRole_MEMBER_ROLE_AGENT {
			c.limiter = &p.messageLimiter
		}
	} else if alpn == ProtoHTTP {
		if err := p.limitAnonymousWebConn(c, raw); err != nil {
			return err
		}
	} else {
		if p.anonymousConns >= maxAnonymousConns {
			return fmt.Errorf("too many open connections without a client certificate (%d)", p.anonymousConns)
		}
		p.limitAnonymousConn(c, raw)
	}
	select {
	case l.queue <- c:
		return nil
	default:
		return fmt.Errorf("the accept queue is full: %d connections for %s are waiting", acceptQueueSize, alpn)
	}
}

// CloseUntrustedConns closes the connections of peers whose CA is no longer trusted or whose node
// has been revoked.
func (p *Port) CloseUntrustedConns() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for raw, leaf := range p.conns {
		if leaf != nil && !p.creds.trustsCertificate(leaf) {
			_ = raw.Close()
		}
	}
}

// limitAnonymousConn limits the lifetime and the bytes read of a connection without a client
// certificate. The caller must hold p.mu.
func (p *Port) limitAnonymousConn(c *Conn, raw net.Conn) {
	p.anonymousConns++
	c.readBudget = maxAnonymousBytes
	timer := time.AfterFunc(anonymousConnLifetime, func() { _ = raw.Close() })
	var once sync.Once
	c.onClose = func() {
		once.Do(func() {
			timer.Stop()
			p.untrackConn(raw)
			p.mu.Lock()
			p.anonymousConns--
			p.mu.Unlock()
		})
	}
}

func (p *Port) untrackConn(raw net.Conn) {
	p.mu.Lock()
	delete(p.conns, raw)
	p.mu.Unlock()
}

// Close stops Serve and closes the listeners, the UDP socket and every connection accepted by the
// port. It waits for handshakes in progress to end. Close may be called more than once.
func (p *Port) Close() error {
	p.mu.Lock()
	select {
	case <-p.closed:
		p.mu.Unlock()
		p.handshakeWG.Wait()
		return nil
	default:
	}
	close(p.closed)
	err := errors.Join(p.tcp.Close(), p.udp.Close())
	for _, l := range p.listeners {
		l.stop()
	}
	for raw := range p.conns {
		_ = raw.Close()
	}
	clear(p.listeners)
	p.mu.Unlock()
	p.handshakeWG.Wait()
	return err
}

// logRejection logs why a connection was rejected. A peer that simply disconnected is logged only
// at debug level.
func (p *Port) logRejection(raw net.Conn, err error) {
	if isConnClosedError(err) {
		p.log.Debug("connection ended before its handshake", "from", raw.RemoteAddr(), "error", err)
		return
	}
	if suppressed, ok := p.rejectionLog.allow(time.Now()); ok {
		p.log.Warn("connection rejected", "from", raw.RemoteAddr(), "error", err, "more", suppressed)
	}
}

func isConnClosedError(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.ECONNRESET)
}

func remoteIP(c net.Conn) string {
	if a, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return a.IP.String()
	}
	return ""
}
