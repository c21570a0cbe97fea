package transport_test

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	"llmos/transport"
)

// TestRelayConnectsOnlyAgentsToOutboundOnlyNodes dials an agent through a relay, at an address that
// leads to another agent, as a private address behind NAT can.
func TestRelayConnectsOnlyAgentsToOutboundOnlyNodes(t *testing.T) {
	authority := newCA(t, testClusterID)
	server, err := transport.Listen("127.0.0.1:0", newMemberCredentials(t, authority, serverRole, "s-1"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer server.Close()
	defer cancel()
	listener, serverAddr := server.Listener(transport.ProtoRelay), server.Addr().String()
	running.Go(func() { transport.NewRelay(func(id string) bool { return id == "n-hidden" }).Serve(listener) })
	running.Go(func() { _ = server.Serve() })
	for _, id := range []string{"n-hidden", "n-open"} {
		port := serveAllProtocols(t, newMemberCredentials(t, authority, agentRole, id))
		running.Go(func() { port.ServeRelayed(ctx, serverAddr) })
	}
	agent, user := newMemberCredentials(t, authority, agentRole, "n-1"), newMemberCredentials(t, authority, userRole, "u-1")
	wrongAddr := serveAllProtocols(t, agent).Addr().String()
	dial := func(creds *transport.Credentials, node string) (net.Conn, error) {
		// The first address has no relay.
		creds.SetRelayServers(func() []string { return []string{wrongAddr, serverAddr} })
		conn, err := transport.DialMember(ctx, wrongAddr, transport.ProtoGRPC, creds, agentRole, node)
		if err == nil {
			t.Cleanup(func() { _ = conn.Close() })
		}
		return conn, err
	}

	if _, err := dial(user, "n-hidden"); err == nil {
		t.Error("a user connected through the relay, want a rejection")
	}
	if _, err := dial(agent, "n-open"); err == nil || strings.Contains(err.Error(), "relay") {
		t.Errorf("dialing a node that is not outbound only returned %v, want only the error of the direct connection", err)
	}
	for i := range transport.MaxRelayStreamsPerNode {
		conn, err := dial(agent, "n-hidden")
		if err == nil {
			_, err = readGreeting(conn)
		}
		if err != nil {
			t.Fatalf("relayed connection %d failed: %v", i, err)
		}
	}
	if _, err := dial(agent, "n-hidden"); err == nil || !strings.HasSuffix(err.Error(), "the server has reached its limit of 1024 relayed connections, or 64 for one node") {
		t.Errorf("a connection above the limit returned %v, want a rejection that names the limit", err)
	}
	if _, err := dial(newMemberCredentials(t, authority, agentRole, "n-2"), "n-hidden"); err != nil {
		t.Errorf("one agent's connections blocked another agent: %v", err)
	}
}
