// Package transport connects llmos processes. Each process listens on one TCP port. Every
// connection starts with TLS 1.3 and is routed by ALPN to gRPC (h2), Raft, gossip, bulk data or
// HTTP. A UDP socket with the same port number carries gossip packets. The package also implements
// member identities, credentials, join tokens, joining, certificate renewal and the gRPC settings
// that both ends share.
//
// A peer is authenticated by the cluster's certificate authority (CA) and the SPIFFE URI in the
// peer's certificate, which holds the cluster, role and member ID. Host names and addresses can
// change, so they are never verified. A limited number of gRPC clients may connect briefly without
// a certificate in order to join. A client that offers HTTP/1.1, as browsers and curl do, is routed
// to the port's HTTP server, if there is one.
//
// Package server/api authorizes calls, server/keyring issues certificates, and transport/swarm
// implements the protocol that runs over bulk connections.
package transport

import "time"

// ALPN names of the protocols that share a port.
const (
	ProtoGRPC   = "h2"
	ProtoRaft   = "llmos-raft/1"
	ProtoGossip = "llmos-gossip/1"
	ProtoBulk   = "llmos-bulk/1" // leaves TLS after one request and response; see DialBulk

	ProtoCallback = "llmos-callback/1" // opened by an agent so that a server can call the agent
	ProtoRelay    = "llmos-relay/1"    // joins the connections of two agents; see Relay
	ProtoDirect   = "llmos-direct/1"   // a bulk connection from a user to an agent; see DialDirect

	ProtoHTTP = "http/1.1" // also covers HTTP/2 clients that offer HTTP/1.1; see ServeWeb
)

// Limits of a Port. Most protect against peers that have not been authenticated.
const (
	handshakeTimeout        = 5 * time.Second // for one TLS handshake, on clients and servers
	maxHandshakes           = 256             // concurrent handshakes per port
	maxHandshakesPerAddress = 128             // concurrent handshakes per remote IP address
	acceptQueueSize         = 256             // connections waiting for Accept, per protocol
	maxConnections          = 16384           // open connections per port
	maxAnonymousConns       = 64              // open gRPC connections without a client certificate
	// Lifetime of a gRPC connection without a client certificate.
	anonymousConnLifetime = 30 * time.Second
	maxAnonymousBytes     = 256 << 10              // read limit for a gRPC connection without a client certificate
	lingerTimeout         = 500 * time.Millisecond // time for a rejected client to read the TLS alert
	maxLingerBytes        = 64 << 10
	minAcceptDelay        = 5 * time.Millisecond
	maxAcceptDelay        = time.Second // longest backoff after an accept error
	maxBindAttempts       = 20          // attempts to find a port that is free for TCP and UDP
	udpBufferBytes        = 2 << 20     // requested UDP receive buffer size
)
