package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// allowedRolesByProtocol lists the roles that may connect with each protocol. ProtoGRPC also
// accepts clients without a certificate.
var allowedRolesByProtocol = map[string][]pb.MemberRole{
	ProtoGRPC:   {pb.MemberRole_MEMBER_ROLE_SERVER, pb.MemberRole_MEMBER_ROLE_AGENT, pb.MemberRole_MEMBER_ROLE_USER},
	ProtoRaft:   {pb.MemberRole_MEMBER_ROLE_SERVER},
	ProtoGossip: {pb.MemberRole_MEMBER_ROLE_SERVER, pb.MemberRole_MEMBER_ROLE_AGENT},
	ProtoBulk:   {pb.MemberRole_MEMBER_ROLE_SERVER, pb.MemberRole_MEMBER_ROLE_AGENT, pb.MemberRole_MEMBER_ROLE_USER},

	ProtoCallback: {pb.MemberRole_MEMBER_ROLE_AGENT},
	ProtoDirect:   {pb.MemberRole_MEMBER_ROLE_USER},
	ProtoRelay:    {pb.MemberRole_MEMBER_ROLE_AGENT},
}

// errNoCertificate means that the peer did not present a required certificate.
var errNoCertificate = errors.New("the peer has no certificate")

// baseTLSConfig returns the settings shared by clients and servers. Session resumption is disabled
// so that every connection presents a currently valid certificate.
func baseTLSConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true}
}

// serverTLSConfig returns a server config for the given ALPN protocols. RequestClientCert leaves
// verification to verifyClient, which checks the client's role against the negotiated protocol.
func serverTLSConfig(creds *Credentials, protos []string) *tls.Config {
	cfg := baseTLSConfig()
	cfg.NextProtos = protos
	cfg.ClientAuth = tls.RequestClientCert
	current := creds.certs.Load()
	cfg.ClientCAs = current.roots
	cfg.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return current.certificateForClient(hello.ServerName), nil
	}
	cfg.VerifyConnection = func(state tls.ConnectionState) error { return verifyClient(creds, current, state) }
	return cfg
}

// clientTLSConfig returns a client config for one ALPN protocol. InsecureSkipVerify disables the
// standard verification, which would check the host name. VerifyConnection checks the chain,
// cluster, role and member ID instead.
func clientTLSConfig(creds *Credentials, alpn string, want pb.MemberRole, memberID string) *tls.Config {
	cfg := baseTLSConfig()
	cfg.NextProtos = []string{alpn}
	cfg.InsecureSkipVerify = true
	current := creds.certs.Load()
	cfg.ServerName = serverNameForCA(ComputeCAPin(current.newest().ca))
	cfg.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return current.certificateForServer(r.AcceptableCAs), nil
	}
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		if state.NegotiatedProtocol != alpn {
			return unsupportedProtocolError(alpn)
		}
		id, err := verifyPeer(current.trustedCAs(), creds.identity.ClusterID, x509.ExtKeyUsageServerAuth, state)
		if err != nil {
			return err
		}
		if err := creds.checkNotRevoked(id, state.PeerCertificates[0]); err != nil {
			return err
		}
		if want != pb.MemberRole_MEMBER_ROLE_UNSPECIFIED && id.Role != want {
			return fmt.Errorf("the peer is %s, expected role %s", id, RoleName(want))
		}
		if memberID != "" && id.MemberID != memberID {
			return fmt.Errorf("the peer is %s, expected member %s", id, memberID)
		}
		if id.Role == pb.MemberRole_MEMBER_ROLE_SERVER {
			creds.detectOutdatedCAs(state.PeerCertificates[1:])
		}
		return nil
	}
	return cfg
}

// verifyClient verifies a client against the CAs that the handshake has offered. If a rotation has
// removed the client's CA since then, Port.routeToListener closes the connection. A client retries
// after a closed connection, but not after a rejected certificate.
func verifyClient(creds *Credentials, offered *certificateSet, state tls.ConnectionState) error {
	roles, ok := allowedRolesByProtocol[compat.StripGeneration(state.NegotiatedProtocol)]
	if !ok {
		return fmt.Errorf("the client offers none of the protocols of this port (got %q)", state.NegotiatedProtocol)
	}
	if len(state.PeerCertificates) == 0 {
		if state.NegotiatedProtocol == ProtoGRPC {
			return nil
		}
		return fmt.Errorf("%s: %w", state.NegotiatedProtocol, errNoCertificate)
	}
	id, err := verifyPeer(offered.trustedCAs(), creds.identity.ClusterID, x509.ExtKeyUsageClientAuth, state)
	if err != nil {
		return err
	}
	// A server accepts gRPC connections from revoked nodes, so that the RPC error can explain how
	// to recover.
	if state.NegotiatedProtocol != ProtoGRPC || creds.identity.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		if err := creds.checkNotRevoked(id, state.PeerCertificates[0]); err != nil {
			return err
		}
	}
	if slices.Contains(roles, id.Role) {
		return nil
	}
	return fmt.Errorf("%s is not allowed to use the protocol %s", id, state.NegotiatedProtocol)
}

// verifyPeer checks that the peer's certificate was issued directly by one of the CAs, has not
// expired, permits usage and identifies a member of the cluster. It returns the peer's identity.
func verifyPeer(authorities []*x509.Certificate, clusterID string, usage x509.ExtKeyUsage, state tls.ConnectionState) (Identity, error) {
	if len(state.PeerCertificates) == 0 {
		return Identity{}, errNoCertificate
	}
	leaf := state.PeerCertificates[0]
	if err := verifyWithAnyCA(leaf, authorities, usage, time.Now()); err != nil {
		return Identity{}, fmt.Errorf("verify the peer's certificate: %w", err)
	}
	id, err := ParseIdentity(leaf)
	if err != nil {
		return Identity{}, err
	}
	if id.ClusterID != clusterID {
		return Identity{}, fmt.Errorf("the peer is %s, but this is cluster %s", id, clusterID)
	}
	return id, nil
}

// verifyChain verifies leaf against ca. It enforces NotAfter but ignores NotBefore. A NotBefore in
// the future indicates only clock skew between the issuer and this host, which must not disconnect
// authenticated members.
func verifyChain(leaf, ca *x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	for _, c := range []*x509.Certificate{leaf, ca} {
		if c.NotBefore.After(now) {
			now = c.NotBefore
		}
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now})
	return err
}

// Conn is a TLS connection that has completed the handshake.
type Conn struct {
	*tls.Conn
	peer          Identity
	authenticated bool
	keyHash       []byte       // CertificateKeyHash of the peer's certificate
	issuerKeyID   []byte       // key ID of the CA that issued the peer's certificate
	readBudget    int64        // bytes that may still be read; -1 means no limit
	onClose       func()       // optional; may be called more than once
	limiter       *loadLimiter // paces reads; nil means no pacing
}

// Peer returns the peer's identity. The result is false if the peer presented no certificate.
func (c *Conn) Peer() (Identity, bool) { return c.peer, c.authenticated }

// Read reads from the connection. It closes the connection once a peer without a certificate has
// used up its read budget.
func (c *Conn) Read(b []byte) (int, error) {
	if c.limiter != nil {
		defer c.limiter.yieldEvery(messagesPerYield)
	}
	if c.readBudget < 0 {
		return c.Conn.Read(b)
	}
	if c.readBudget == 0 {
		_ = c.Close()
		return 0, fmt.Errorf("a client without a certificate sent more than %d bytes", maxAnonymousBytes)
	}
	if int64(len(b)) > c.readBudget {
		b = b[:c.readBudget]
	}
	n, err := c.Conn.Read(b)
	c.readBudget -= int64(n)
	return n, err
}

// OnClose sets a function for Close to call. Use OnClose only on dialed connections, and only
// before the connection is in use.
func (c *Conn) OnClose(f func()) { c.onClose = f }

// Close closes the connection.
func (c *Conn) Close() error {
	if c.onClose != nil {
		c.onClose()
	}
	return c.Conn.Close()
}

// Dial opens a connection for one ALPN protocol and verifies that the peer is a member of this
// cluster with role want. MEMBER_ROLE_UNSPECIFIED accepts any role. Dial fails when ctx is done or
// after 5 seconds. With TLS 1.3, a rejection of the client certificate surfaces on the first Read,
// not in Dial.
func Dial(ctx context.Context, addr, alpn string, creds *Credentials, want pb.MemberRole) (net.Conn, error) {
	return DialMember(ctx, addr, alpn, creds, want, "")
}

// DialMember is like Dial but also verifies the peer's member ID, unless memberID is empty. With
// a member ID, an agent reaches an outbound-only agent through a server. See SetRelayServers.
func DialMember(ctx context.Context, addr, alpn string, creds *Credentials, want pb.MemberRole, memberID string) (net.Conn, error) {
	return dialMember(ctx, addr, alpn, creds, want, memberID)
}

// DialMemberDirect is like DialMember but never uses a relay.
func DialMemberDirect(ctx context.Context, addr, alpn string, creds *Credentials, want pb.MemberRole, memberID string) (net.Conn, error) {
	return dialTLS(ctx, creds.network, addr, clientTLSConfig(creds, alpn, want, memberID))
}

func dialTLS(ctx context.Context, network Network, addr string, cfg *tls.Config) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	raw, err := network.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	return clientHandshake(ctx, raw, addr, cfg)
}

// clientHandshake runs the TLS handshake on raw, and closes raw on error.
func clientHandshake(ctx context.Context, raw net.Conn, addr string, cfg *tls.Config) (*Conn, error) {
	conn := tls.Client(raw, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, &handshakeError{addr: addr, cause: err}
	}
	return newConn(conn), nil
}

// handshakeError means that the TCP connection was established but the TLS handshake failed.
type handshakeError struct {
	addr  string
	cause error
}

func (e *handshakeError) Error() string { return fmt.Sprintf("handshake with %s: %v", e.addr, e.cause) }

func (e *handshakeError) Unwrap() error { return e.cause }

// newConn wraps a TLS connection after the handshake and extracts the verified peer identity.
func newConn(conn *tls.Conn) *Conn {
	c := &Conn{Conn: conn, readBudget: -1}
	if certs := conn.ConnectionState().PeerCertificates; len(certs) > 0 {
		if id, err := ParseIdentity(certs[0]); err == nil {
			c.peer, c.authenticated, c.keyHash, c.issuerKeyID = id, true, CertificateKeyHash(certs[0]), certs[0].AuthorityKeyId
		}
	}
	return c
}

// alertNoApplicationProtocol is the TLS alert for a failed ALPN negotiation (RFC 7301).
const alertNoApplicationProtocol = tls.AlertError(120)

// unsupportedProtocolError returns the error for a peer that did not negotiate the protocol alpn.
// It wraps the alert that a peer sends in the same situation, so callers handle both alike.
func unsupportedProtocolError(alpn string) error {
	return fmt.Errorf("the peer does not support the protocol %s: %w", alpn, alertNoApplicationProtocol)
}
