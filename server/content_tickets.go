package server

import (
	"crypto/hmac"
	"crypto/sha256"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/web"
	"llmos/transport/swarm"
)

const (
	// ticketTTL is how long a ticket is valid for opening connections. The TTL is long enough for a
	// download to continue while the cluster has no leader.
	ticketTTL       = 12 * time.Hour
	contentKeyBytes = 16
)

// deriveContentKey derives the key that encrypts the chunks of the content with the given digest.
// Every leader derives the same key, so nodes can forward encrypted chunks to other nodes. The key
// is never stored in the Raft log or a snapshot.
func (s *Server) deriveContentKey(digest []byte) []byte {
	mac := hmac.New(sha256.New, s.dir.taskSecret)
	mac.Write([]byte("content\x00"))
	mac.Write(digest)
	return mac.Sum(nil)[:contentKeyBytes]
}

// SessionKey returns the key for browser sessions. All servers derive the same key, so a session
// created by one server is valid on the others.
func (s *Server) SessionKey() []byte { return web.DeriveSessionKey(s.dir.taskSecret) }

// signContentTicket returns a signed ticket that authorizes a node to read content.
func (s *Server) signContentTicket(node string, digest []byte, bases [][]byte) (*pb.SignedTicket, error) {
	t := &pb.Ticket{ClusterId: s.dir.id.ClusterID, ContentSha256: digest, Role: pb.MemberRole_MEMBER_ROLE_AGENT, ReaderId: node,
		ExpiresMs: s.Now().Add(ticketTTL).UnixMilli(), BasesSha256: bases}
	if !s.cfg.UnencryptedTransfers {
		t.Key = s.deriveContentKey(digest)
	}
	return swarm.SignTicket(s.dir.creds, t)
}

// sendContentRoute sends a node the sources for a download, together with a ticket that authorizes
// the download.
func (t *leaderTerm) sendContentRoute(e controller.SendRoute) {
	if e.Route.Fault == nil {
		ticket, err := t.server.signContentTicket(e.NodeID, e.Route.ContentSha256, e.Bases)
		if err != nil {
			t.server.log.Error("failed to sign a data transfer ticket", "err", err)
			return // the node retries
		}
		e.Route.Ticket = ticket
	}
	t.hub.Send(e.NodeID, e.Session, &pb.ServerMessage{Message: &pb.ServerMessage_Route{Route: e.Route}})
}
