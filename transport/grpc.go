package transport

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"

	pb "llmos/proto/llmos/v1"
)

// gRPC settings that clients and servers must agree on. A server disconnects a client that pings
// more often than minKeepaliveInterval, so keepaliveInterval is well above that limit.
const (
	MaxMessageBytes = 16 << 20 // limit per message, in either direction

	keepaliveInterval    = 20 * time.Second // idle time before a keepalive ping
	keepaliveTimeout     = 10 * time.Second // time to wait for a ping response
	minKeepaliveInterval = 10 * time.Second // shortest client ping interval allowed

	streamWindowBytes = 4 << 20 // enough for 40 MB/s over an intercontinental link
	connWindowBytes   = 16 << 20

	// readBufferBytes is the size of the read buffer that a server keeps per connection. The buffer
	// can be small because the TLS layer already buffers whole records.
	readBufferBytes      = 1 << 10
	maxConcurrentStreams = 4096     // concurrent calls per connection
	maxHeaderBytes       = 64 << 10 // header size limit per call
	connectTimeout       = 5 * time.Second
	minReconnectDelay    = 50 * time.Millisecond // short, because the delay adds to failover time
	maxReconnectDelay    = 2 * time.Second
	reconnectMultiplier  = 1.6
	reconnectJitter      = 0.2
)

// AuthInfo describes the peer of a gRPC connection that was accepted by a Port. It implements
// credentials.AuthInfo.
type AuthInfo struct {
	credentials.CommonAuthInfo
	Peer          Identity
	Authenticated bool   // false if the client presented no certificate
	KeyHash       []byte // CertificateKeyHash of the peer's certificate

	issuerKeyID []byte
}

// AuthType implements credentials.AuthInfo.
func (AuthInfo) AuthType() string { return "llmos-mtls" }

// passthroughCredentials implements gRPC transport credentials for connections that have already
// completed the TLS handshake.
type passthroughCredentials struct{}

// grpcServerCredentials returns credentials for a grpc.Server that serves Port.Listener(ProtoGRPC).
// Connections from other listeners are rejected.
func grpcServerCredentials() credentials.TransportCredentials { return passthroughCredentials{} }

func (passthroughCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := raw.(*Conn)
	if !ok {
		return nil, nil, errors.New("the connection did not come through a transport.Port")
	}
	id, known := c.Peer()
	return c, AuthInfo{CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}, Peer: id, Authenticated: known, KeyHash: c.keyHash, issuerKeyID: c.issuerKeyID}, nil
}

func (c passthroughCredentials) ClientHandshake(_ context.Context, _ string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c.ServerHandshake(raw)
}

func (passthroughCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (passthroughCredentials) Clone() credentials.TransportCredentials {
	return passthroughCredentials{}
}

func (passthroughCredentials) OverrideServerName(string) error { return nil }

// GRPCServerOptions returns the base options of every llmos gRPC server: credentials for a Port,
// keepalive settings, and limits on messages, headers and concurrent calls.
func GRPCServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(grpcServerCredentials()),
		grpc.ForceServerCodecV2(newUTF8Codec()),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveInterval, Timeout: keepaliveTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minKeepaliveInterval, PermitWithoutStream: true}),
		grpc.MaxRecvMsgSize(MaxMessageBytes),
		grpc.MaxSendMsgSize(MaxMessageBytes),
		grpc.ReadBufferSize(readBufferBytes),
		grpc.MaxConcurrentStreams(maxConcurrentStreams),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.ConnectionTimeout(connectTimeout),
	}
}

// StaticWindowOptions returns fixed flow-control windows for a server that handles many small
// messages. By default gRPC estimates each connection's bandwidth-delay product, which costs a ping
// per message and therefore a ping per heartbeat of an idle agent.
func StaticWindowOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.StaticStreamWindowSize(streamWindowBytes), grpc.StaticConnWindowSize(connWindowBytes)}
}

// grpcClientOptions returns the client options that match GRPCServerOptions.
func grpcClientOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(passthroughCredentials{}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveInterval, Timeout: keepaliveTimeout, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: connectTimeout, Backoff: backoff.Config{
			BaseDelay: minReconnectDelay, MaxDelay: maxReconnectDelay, Multiplier: reconnectMultiplier, Jitter: reconnectJitter}}),
		// Ignore service configs from the resolver. Disable idle mode, which would stop keepalive
		// pings.
		grpc.WithDisableServiceConfig(),
		grpc.WithIdleTimeout(0),
	}
}

// NewGRPCClient returns a gRPC client for a member of this cluster that has role want.
// MEMBER_ROLE_UNSPECIFIED accepts any role. NewGRPCClient does not wait for the connection to be
// established. The caller must close the client.
func NewGRPCClient(addr string, creds *Credentials, want pb.MemberRole, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	return NewGRPCMemberClient(addr, creds, want, "", opts...)
}

// NewGRPCMemberClient is like NewGRPCClient but also verifies the peer's member ID, unless memberID
// is empty.
func NewGRPCMemberClient(addr string, creds *Credentials, want pb.MemberRole, memberID string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return DialMember(ctx, addr, ProtoGRPC, creds, want, memberID)
	}
	all := append(grpcClientOptions(), grpc.WithContextDialer(dial))
	return grpc.NewClient("passthrough:///"+addr, append(all, opts...)...)
}

// memberRestartTimeout is how long to wait for a member that refuses connections and may be
// restarting.
const memberRestartTimeout = 5 * time.Second

// WaitUntilConnected waits up to memberRestartTimeout for c to become ready, which covers a quick
// restart of the peer. If c does not become ready, the next call on c returns the reason.
func WaitUntilConnected(ctx context.Context, c *grpc.ClientConn) {
	ctx, cancel := context.WithTimeout(ctx, memberRestartTimeout)
	defer cancel()
	c.Connect()
	for s := c.GetState(); s != connectivity.Ready && s != connectivity.Shutdown && c.WaitForStateChange(ctx, s); s = c.GetState() {
		c.Connect() // A client stays idle after losing an established connection.
	}
}

// NewGRPCClientFromConn returns a gRPC client that uses and takes ownership of conn. The client
// does not reconnect, so calls fail once conn breaks.
func NewGRPCClientFromConn(conn *Conn) (*grpc.ClientConn, error) {
	once := make(chan net.Conn, 1)
	once <- conn
	dial := func(context.Context, string) (net.Conn, error) {
		select {
		case c := <-once:
			return c, nil
		default:
			return nil, errors.New("the connection was lost")
		}
	}
	return grpc.NewClient("passthrough:///"+conn.RemoteAddr().String(), append(grpcClientOptions(), grpc.WithContextDialer(dial))...)
}

// PeerIdentity returns the identity of the caller of the RPC that ctx belongs to. The result is
// false if the caller is unauthenticated or did not connect through this package.
func PeerIdentity(ctx context.Context) (Identity, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return Identity{}, false
	}
	info, ok := p.AuthInfo.(AuthInfo)
	if !ok || !info.Authenticated {
		return Identity{}, false
	}
	return info.Peer, true
}

// PeerKeyHash returns the CertificateKeyHash of the RPC caller's certificate, or nil if the caller
// presented no certificate.
func PeerKeyHash(ctx context.Context) []byte {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(AuthInfo); ok && info.Authenticated {
			return info.KeyHash
		}
	}
	return nil
}

// PeerIssuerKeyID returns the SubjectKeyId of the CA that issued the RPC caller's certificate, or
// nil if the caller presented no certificate.
func PeerIssuerKeyID(ctx context.Context) []byte {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(AuthInfo); ok && info.Authenticated {
			return info.issuerKeyID
		}
	}
	return nil
}
