package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	// relayFallbackDelay is the time that a direct connection has before the relay is tried as well.
	// A firewall that drops packets would otherwise delay every connection by handshakeTimeout.
	relayFallbackDelay = 500 * time.Millisecond
	relayDialTimeout   = 10 * time.Second // for all servers together
	maxRelayServers    = 8                // servers tried for one connection

	minRelayListenDelay = 200 * time.Millisecond
	maxRelayListenDelay = 10 * time.Second
)

// errNotRelayed means that no server relays connections to the node.
var errNotRelayed = errors.New("the node is not outbound only")

// SetRelayServers enables the relay for connections to agents. servers returns the addresses of the
// servers in order of preference. Only an agent's credentials may use the relay.
func (c *Credentials) SetRelayServers(servers func() []string) { c.relayServers.Store(&servers) }

// dialMember connects to a member. It falls back to a server's relay if the member is an agent that
// accepts no inbound connections. The TLS session ends at the member in both cases.
func dialMember(ctx context.Context, addr, alpn string, creds *Credentials, want pb.MemberRole, memberID string) (*Conn, error) {
	cfg := clientTLSConfig(creds, alpn, want, memberID)
	servers := creds.relayServers.Load()
	if servers == nil || want != pb.MemberRole_MEMBER_ROLE_AGENT || memberID == "" {
		return dialTLS(ctx, creds.network, addr, cfg)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var relayed *Conn
	var relayErr error
	directFailed, relayDone := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(relayDone)
		select {
		case <-directFailed:
		case <-time.After(relayFallbackDelay):
		case <-ctx.Done():
			return
		}
		if relayed, relayErr = dialThroughRelay(ctx, creds, (*servers)(), memberID, cfg); relayErr == nil {
			cancel()
		}
	}()
	// A failed handshake also leads to the relay, because hosts behind different NAT routers can have
	// the same private address.
	direct, err := dialTLS(ctx, creds.network, addr, cfg)
	if err == nil {
		cancel()
	} else {
		close(directFailed)
	}
	<-relayDone
	switch {
	case err == nil:
		if relayed != nil {
			_ = relayed.Close()
		}
		return direct, nil
	case relayed != nil:
		return relayed, nil
	case relayErr == nil || errors.Is(relayErr, errNotRelayed):
		return nil, err
	}
	return nil, fmt.Errorf("%w; the relay through a server also failed: %s", err, relayErr.Error())
}

// dialThroughRelay connects to a node through the first server that can reach the node.
func dialThroughRelay(ctx context.Context, creds *Credentials, servers []string, nodeID string, cfg *tls.Config) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, relayDialTimeout)
	defer cancel()
	var failure error
	for _, server := range servers[:min(len(servers), maxRelayServers)] {
		raw, err := openRelayConn(ctx, creds, server, relayConnectPrefix+nodeID)
		if err == nil {
			return clientHandshake(ctx, raw, "node "+nodeID, cfg)
		}
		if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			return nil, errNotRelayed
		}
		// A server's rejection is more informative than a failure to reach another server.
		var rejection *fault.Error
		if failure == nil || errors.As(err, &rejection) {
			failure = err
		}
	}
	return nil, cmp.Or(failure, errNotRelayed)
}

// openRelayConn sends a request to a server's relay and returns the connection, which has left TLS.
func openRelayConn(ctx context.Context, creds *Credentials, server, request string) (net.Conn, error) {
	c, err := dialTLS(ctx, creds.network, server, clientTLSConfig(creds, ProtoRelay, pb.MemberRole_MEMBER_ROLE_SERVER, ""))
	if err != nil {
		return nil, err
	}
	if _, err := leaveTLS(ctx, c, []byte(request)); err != nil {
		return nil, err
	}
	return c.NetConn(), nil
}

// ServeRelayed accepts connections to p through the relay of a server until ctx is canceled. It keeps
// one idle connection to the server, and opens the next one as soon as the server uses that connection.
func (p *Port) ServeRelayed(ctx context.Context, server string) {
	retry := backoff.New(minRelayListenDelay, maxRelayListenDelay)
	for ctx.Err() == nil {
		raw, err := openRelayConn(ctx, p.creds, server, relayListenRequest)
		if err == nil {
			err = waitForRelayStart(ctx, raw)
		}
		if err != nil {
			p.log.Debug("no relay connection to a server", "server", server, "error", err)
			_ = ctxtime.Sleep(ctx, retry.Next())
			continue
		}
		retry.Reset()
		p.admitConn(raw)
	}
}

// waitForRelayStart waits for the server's start byte and sends the byte back. It closes raw on
// error. TCP keepalive preserves the NAT mapping during the wait, and detects a lost server.
func waitForRelayStart(ctx context.Context, raw net.Conn) error {
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	start := make([]byte, 1)
	_, err := io.ReadFull(raw, start)
	if err == nil {
		_, err = raw.Write(start)
	}
	if err != nil {
		_ = raw.Close()
	}
	return err
}
