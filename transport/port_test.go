package transport_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

var memberProtocols = []string{transport.ProtoGRPC, transport.ProtoRaft, transport.ProtoGossip}

// serveAllProtocols returns a Port on which each of the three protocols responds with its own name.
func serveAllProtocols(t *testing.T, creds *transport.Credentials) *transport.Port {
	p := openPort(t, creds)
	for _, alpn := range memberProtocols {
		go serveEcho(p.Listener(alpn), alpn)
	}
	return p
}

// readGreeting reads the protocol name that the other end sends first.
func readGreeting(c net.Conn) (string, error) {
	if err := c.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		return "", err
	}
	line, err := bufio.NewReader(c).ReadString('\n')
	return strings.TrimSpace(line), err
}

// dialAndReadGreeting dials addr and reads the first line. A rejected certificate can cause an
// error in either step.
func dialAndReadGreeting(addr, alpn string, creds *transport.Credentials, want pb.MemberRole) (string, error) {
	c, err := transport.Dial(context.Background(), addr, alpn, creds, want)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return readGreeting(c)
}

func TestSharedPortRoutesConnectionsByProtocol(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	creds := newMemberCredentials(t, authority, serverRole, "s-2")
	var wg sync.WaitGroup
	for i := range 30 {
		wg.Go(func() {
			alpn := memberProtocols[i%len(memberProtocols)]
			if got, err := dialAndReadGreeting(p.Addr().String(), alpn, creds, serverRole); err != nil || got != alpn {
				t.Errorf("dialing with protocol %s returned %q, %v, want a response from that protocol's listener", alpn, got, err)
			}
		})
	}
	wg.Wait()
}

func TestBothEndsOfConnectionSeePeerIdentity(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := openPort(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	l := p.Listener(transport.ProtoRaft)
	c, err := transport.Dial(context.Background(), p.Addr().String(), transport.ProtoRaft, newMemberCredentials(t, authority, serverRole, "s-2"), serverRole)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	got, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer got.Close()
	if id, ok := got.(*transport.Conn).Peer(); !ok || id != (transport.Identity{ClusterID: testClusterID, Role: serverRole, MemberID: "s-2"}) {
		t.Fatalf("Peer() on the server = %v, %v, want server s-2", id, ok)
	}
	if id, ok := c.(*transport.Conn).Peer(); !ok || id.MemberID != "s-1" {
		t.Fatalf("Peer() on the client = %v, %v, want server s-1", id, ok)
	}
}

func TestSharedPortAdmitsClientsByRoleAndCertificate(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	past := time.Now().Add(-3 * time.Hour)
	credentials := map[string]*transport.Credentials{
		"server":        newMemberCredentials(t, authority, serverRole, "s-2"),
		"agent":         newMemberCredentials(t, authority, agentRole, "n-1"),
		"user":          newMemberCredentials(t, authority, userRole, "u-1"),
		"expired":       newMemberCredentialsAt(t, authority, serverRole, "s-3", past, time.Hour),
		"made ahead":    newMemberCredentialsAt(t, authority, serverRole, "s-4", time.Now().Add(time.Hour), time.Hour), // A server whose clock is an hour ahead issued this certificate.
		"wrong CA":      newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-5"),
		"other cluster": newMemberCredentials(t, newCA(t, "c-other"), serverRole, "s-6"),
	}
	admitted := map[string][]string{
		"server": memberProtocols, "made ahead": memberProtocols, "agent": {transport.ProtoGRPC, transport.ProtoGossip}, "user": {transport.ProtoGRPC},
	}
	for who, creds := range credentials {
		for _, alpn := range memberProtocols {
			want := strings.Contains(strings.Join(admitted[who], " "), alpn)
			got, err := dialAnyServer(p.Addr().String(), alpn, creds)
			if want && (err != nil || got != alpn) {
				t.Errorf("the port rejected %s on protocol %s with %v, want the connection accepted", who, alpn, err)
			}
			if !want && err == nil {
				t.Errorf("the port accepted %s on protocol %s, want the connection rejected", who, alpn)
			}
		}
	}
}

// dialAnyServer connects with the given certificate and does not verify the server, as an attacker
// would.
func dialAnyServer(addr, alpn string, creds *transport.Credentials) (string, error) {
	cert := transport.CertificateOf(creds)
	cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpn}}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
	return dialTLSAndReadGreeting(addr, cfg)
}

func dialTLSAndReadGreeting(addr string, cfg *tls.Config) (string, error) {
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: testTimeout}, "tcp", addr, cfg)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return readGreeting(c)
}

func TestAnonymousClientsMayConnectOnlyOverGRPC(t *testing.T) {
	p := serveAllProtocols(t, newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1"))
	for _, alpn := range memberProtocols {
		got, err := dialTLSAndReadGreeting(p.Addr().String(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpn}})
		if want := alpn == transport.ProtoGRPC; want != (err == nil) {
			t.Errorf("dialing %s without a certificate returned %q, %v, want accepted = %v", alpn, got, err, want)
		}
	}
	for name, cfg := range map[string]*tls.Config{
		"no protocol":    {InsecureSkipVerify: true},
		"other protocol": {InsecureSkipVerify: true, NextProtos: []string{"http/1.1"}},
		"TLS 1.2":        {InsecureSkipVerify: true, NextProtos: memberProtocols, MaxVersion: tls.VersionTLS12},
	} {
		if got, err := dialTLSAndReadGreeting(p.Addr().String(), cfg); err == nil {
			t.Errorf("%s: the port accepted the connection and responded %q, want a handshake error", name, got)
		}
	}
}

func TestRejectedClientReceivesTLSAlert(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	_, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, newMemberCredentials(t, authority, agentRole, "n-1"), serverRole)
	if err == nil || !strings.Contains(err.Error(), "bad certificate") {
		t.Fatalf("an agent's Raft connection returned %v, want a \"bad certificate\" alert", err)
	}
}

func TestDialRejectsUntrustedOrWrongRolePeer(t *testing.T) {
	authority := newCA(t, testClusterID)
	creds := newMemberCredentials(t, authority, agentRole, "n-1")
	other := newCA(t, "c-other")
	for _, c := range []struct {
		name      string
		peer      *transport.Credentials
		want      pb.MemberRole
		member    string
		wantError string
	}{
		{"wrong role", newMemberCredentials(t, authority, agentRole, "n-2"), serverRole, "", "expected role server"},
		{"wrong member", newMemberCredentials(t, authority, serverRole, "s-1"), serverRole, "s-2", "expected member s-2"},
		{"user serves", newMemberCredentials(t, authority, userRole, "u-1"), anyRole, "", "verify the peer's certificate"},
		{"wrong CA", newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1"), serverRole, "", "verify the peer's certificate"},
		{"other cluster", newMemberCredentials(t, other, serverRole, "s-1"), serverRole, "", "verify the peer's certificate"},
		{"expired", newMemberCredentialsAt(t, authority, serverRole, "s-1", time.Now().Add(-2*time.Hour), time.Hour), serverRole, "", "expired"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := serveAllProtocols(t, c.peer)
			conn, err := transport.DialMember(context.Background(), p.Addr().String(), transport.ProtoGRPC, creds, c.want, c.member)
			if err == nil {
				conn.Close()
				t.Fatal("DialMember() succeeded, want the peer rejected")
			}
			if !strings.Contains(err.Error(), c.wantError) {
				t.Fatalf("DialMember() returned %v, want an error that contains %q", err, c.wantError)
			}
		})
	}
	p := serveAllProtocols(t, newMemberCredentials(t, authority, agentRole, "n-2"))
	conn, err := transport.DialMember(context.Background(), p.Addr().String(), transport.ProtoGRPC, creds, agentRole, "n-2")
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

func TestReplacedCertificateIsUsedWithoutRestart(t *testing.T) {
	authority := newCA(t, testClusterID)
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	// The port starts with an expired certificate, so a dial succeeds only after the replacement.
	old := issueCertificate(t, authority, key, serverRole, "s-1", time.Now().Add(-2*time.Hour), time.Hour)
	creds, err := transport.NewCredentials(old, key, authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	p := serveAllProtocols(t, creds)
	client := newMemberCredentials(t, authority, agentRole, "n-1")
	if _, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoGRPC, client, serverRole); err == nil {
		t.Fatal("dialing a server with an expired certificate succeeded, want an error")
	}
	if err := creds.ReplaceCertificates(issueCertificate(t, authority, key, serverRole, "s-1", time.Now(), time.Hour)); err != nil {
		t.Fatal(err)
	}
	if _, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoGRPC, client, serverRole); err != nil {
		t.Fatalf("dialing the port after ReplaceCertificates() failed: %v", err)
	}
	// Outgoing connections must use the new certificate too.
	other := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-2"))
	if _, err := dialAndReadGreeting(other.Addr().String(), transport.ProtoRaft, creds, serverRole); err != nil {
		t.Fatalf("dialing with the replaced certificate failed: %v", err)
	}
}

func TestListenBindsBothTCPAndUDPOrNeither(t *testing.T) {
	creds := newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1")
	p := openPort(t, creds)
	if udp := p.PacketConn().LocalAddr().(*net.UDPAddr); udp.Port != p.Addr().Port || udp.Port == 0 {
		t.Fatalf("Listen() bound UDP port %d and TCP port %d, want the same nonzero port", udp.Port, p.Addr().Port)
	}
	_, err := transport.Listen(p.Addr().String(), creds, newDiscardLogger())
	if f := fault.From(err); f == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_CONFLICT || f.Fault.Hint == "" {
		t.Fatalf("Listen() on a port in use returned %v, want a CONFLICT error with a hint", err)
	}
	// Retry, because an unrelated connection may happen to use the same TCP port number.
	free := false
	for range 5 {
		free = free || releasesTCPAfterUDPConflict(t, creds)
	}
	if !free {
		t.Error("Listen() left the TCP port bound after the UDP bind failed, want it released")
	}
	for _, addr := range []string{"", "7300", "host:port:more", "192.0.2.1:0"} {
		if _, err := transport.Listen(addr, creds, newDiscardLogger()); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
			t.Errorf("Listen(%q) returned %v, want an INVALID error", addr, err)
		}
	}
}

// releasesTCPAfterUDPConflict calls Listen on a port whose UDP number is taken, and reports whether
// the TCP port is free afterwards.
func releasesTCPAfterUDPConflict(t *testing.T, creds *transport.Credentials) bool {
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	if _, err := transport.Listen(udp.LocalAddr().String(), creds, newDiscardLogger()); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Fatalf("Listen() on a UDP port in use returned %v, want a CONFLICT error", err)
	}
	tcp, err := net.Listen("tcp", udp.LocalAddr().String())
	if err != nil {
		return false
	}
	tcp.Close()
	return true
}

func TestClosingOneListenerLeavesOthersOpen(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	creds := newMemberCredentials(t, authority, serverRole, "s-2")
	l := p.Listener(transport.ProtoRaft)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("Accept() on a closed listener returned %v, want net.ErrClosed", err)
	}
	if _, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, creds, serverRole); err == nil {
		t.Fatal("dialing Raft after its listener closed succeeded, want an error")
	}
	if _, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoGossip, creds, serverRole); err != nil {
		t.Fatalf("dialing gossip after the Raft listener closed failed: %v", err)
	}
	go serveEcho(p.Listener(transport.ProtoRaft), "again")
	if got, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, creds, serverRole); err != nil || got != "again" {
		t.Fatalf("dialing a reopened Raft listener returned %q, %v, want \"again\"", got, err)
	}
}

func TestClosingSharedPortClosesConnectionsAndListeners(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	conn, err := transport.Dial(context.Background(), p.Addr().String(), transport.ProtoGossip, newMemberCredentials(t, authority, agentRole, "n-1"), anyRole)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := readGreeting(conn); err != nil {
		t.Fatal(err)
	}
	idle, err := net.Dial("tcp", p.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	l := p.Listener(transport.ProtoRaft)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]net.Conn{"an open connection": conn, "a handshake": idle} {
		_ = c.SetReadDeadline(time.Now().Add(testTimeout))
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Read() on %s after Port.Close() returned %v, want a closed connection", name, err)
		}
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept() after Port.Close() returned %v, want net.ErrClosed", err)
	}
	if _, err := p.Listener(transport.ProtoRaft).Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept() on a listener created after Port.Close() returned %v, want net.ErrClosed", err)
	}
	if _, _, err := p.PacketConn().ReadFrom(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("ReadFrom() on the UDP socket after Port.Close() returned %v, want net.ErrClosed", err)
	}
}
